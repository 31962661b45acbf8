// Metres or feet. The data of a site are in metres, or state their unit; only what is shown is converted.
"use strict";

const Units = (() => {
  const SQUARE_FEET_PER_ACRE = 43560;
  const CUBIC_FEET_PER_YARD = 27;
  // A CRS in feet decides which foot is meant.
  const footM = site.foot_m ?? 0.3048;
  const select = document.getElementById("units");
  if (select) select.value = site.foot_m ? "feet" : "metres";

  const format = (value, digits = 2) => value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  const inFeet = () => select?.value === "feet";
  const lengthM = () => (inFeet() ? footM : 1);
  const symbol = () => (inFeet() ? site.units.find((one) => one.startsWith("ft")) ?? "ft" : site.units[2]);
  const length = (valueM, digits = 2) => `${format(valueM / lengthM(), digits)} ${symbol()}`;

  function withSigma(value, sigma) {
    // Two digits of the error, and the value as precisely.
    const digits = Math.max(0, 1 - Math.floor(Math.log10(Math.max(sigma, 0.01))));
    return `${format(value, digits)}${site.has_sigmas ? ` ± ${format(sigma, digits)}` : ""}`;
  }

  function area(valueM2) {
    if (!inFeet()) return `${format(valueM2, 1)} ${symbol()}²`;
    const squareFeet = valueM2 / footM ** 2;
    return `${format(squareFeet, 0)} ft² (${format(squareFeet / SQUARE_FEET_PER_ACRE, 3)} acres)`;
  }

  function volume(valueM3, sigmaM3) {
    const unitM3 = inFeet() ? CUBIC_FEET_PER_YARD * footM ** 3 : 1;
    return `${withSigma(valueM3 / unitM3, sigmaM3 / unitM3)} ${inFeet() ? "yd³" : "m³"}`;
  }

  // The quantity of a legend in the chosen unit, and the factor for its values.
  function convertLegend({ quantity, unit_m: unitM }) {
    if (!unitM || !select) return { quantity, factor: 1 };
    return { quantity: quantity.replace(/\(.*?\)/, `(${symbol()})`), factor: unitM / lengthM() };
  }

  return {
    format, inFeet, lengthM, symbol, length, area, volume, convertLegend,
    lengthWithSigma: (valueM, sigmaM) => `${withSigma(valueM / lengthM(), sigmaM / lengthM())} ${symbol()}`,
    onChange: (listener) => select?.addEventListener("change", listener),
  };
})();
