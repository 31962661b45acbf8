// The panel beside the map: its messages, its results and its legend. All texts reach the page as text, never as HTML.
"use strict";

const Panel = (() => {
  const { range } = Geometry;
  const TICKS = 5;
  const byId = (id) => document.getElementById(id);
  const create = (tag, ...children) => { const made = document.createElement(tag); made.append(...children); return made; };

  function say(text, isProblem = false) {
    Object.assign(byId("hint"), { textContent: text, className: isProblem ? "caution" : "" });
    if (isProblem) byId("notes").scrollTop = 0;
  }
  // A page on a disk hears of no rejected promise unless it catches it.
  const complain = (error) => say(error.message, true);
  addEventListener("error", complain);

  function makeRow(row) {
    if (!Array.isArray(row)) return row;
    return Object.assign(create("p", create("b", row[0]), " ", row[1]), { className: row[0] === "Caution" ? "caution" : "" });
  }

  // Shows what `measure` gives, unless the user has gone on meanwhile. A row is a name and a text, or an element.
  let turn = 0;
  async function show(measure) {
    const mine = ++turn, results = byId("results");
    results.setAttribute("aria-busy", true);
    const rows = await measure().catch((error) => [create("p", error.message)]);
    if (mine !== turn) return;
    results.replaceChildren(...rows.map(makeRow));
    results.setAttribute("aria-busy", false);
    byId("notes").scrollTop = 0;
  }

  // The value whose colour lies at a share of a legend.
  function valueAt({ limits, is_logarithmic: isLogarithmic }, share) {
    const [low, high] = [limits[0], limits.at(-1)];
    return isLogarithmic ? low * (high / low) ** share : low + share * (high - low);
  }

  function drawScale({ legend, caption }) {
    const { quantity, factor } = Units.convertLegend(legend);
    const values = range(TICKS).map((tick) => factor * valueAt(legend, tick / (TICKS - 1)));
    const ticks = values.map((value, tick) => {
      // Two digits of the step to the next tick.
      const step = Math.abs(value - (values[tick - 1] ?? values[1]));
      const digits = Geometry.clip(1 - Math.floor(Math.log10(legend.is_logarithmic ? value : step)), 0, 4);
      const sign = (tick === 0 && legend.is_open[0] && "≤") || (tick === TICKS - 1 && legend.is_open[1] && "≥") || "";
      const made = create("span", create("span", sign + Units.format(value, digits)));
      made.style.left = `${(100 * tick) / (TICKS - 1)}%`;
      return made;
    });
    const bar = create("div", ...ticks);
    bar.style.borderImageSource = `linear-gradient(to right, ${legend.stops.map((rgb) => `rgb(${rgb})`)})`;
    return [create("p", quantity), bar, create("small", caption)];
  }

  function listClasses({ classes, caption }) {
    const items = classes.map(({ label, colour }) => {
      const item = create("li", label);
      item.style.borderColor = colour;
      return item;
    });
    return [create("ul", ...items), create("small", caption)];
  }

  function showLegend(layers) {
    const drawn = layers.flatMap((one) => (one?.legend && drawScale(one)) || (one?.classes && listClasses(one)) || []);
    byId("legend").replaceChildren(...drawn);
  }

  // Heights over their distances, dashed where they are filled. A place is { along, height, gap }; the height may be NaN.
  function drawProfiles(profiles, total, low, high) {
    const [LEFT, WIDTH, TOP, HEIGHT] = [62, 250, 6, 66];
    const draft = (tag, attributes, ...children) => {
      const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
      for (const attribute of Object.entries(attributes)) made.setAttribute(...attribute);
      made.append(...children);
      return made;
    };
    const at = ({ along, height }) => `${LEFT + (WIDTH * along) / total} ${TOP + (HEIGHT * (high - height)) / (high - low || 1)}`;
    const paths = profiles.flatMap((profile, flight) => [false, true].map((isFilled) => {
      const isDrawn = (end) => end > 0 && end < profile.length && Number.isFinite(profile[end - 1].height + profile[end].height) &&
        profile[end - 1].gap + profile[end].gap > 0 === isFilled;
      const steps = profile.map((place, i) => (isDrawn(i) && `L${at(place)}`) || (isDrawn(i + 1) && `M${at(place)}`) || "");
      return draft("path", { d: steps.join(""), class: `flight-${flight}${isFilled ? " filled" : ""}` });
    }));
    const label = (x, y, anchor, valueM) => draft("text", { x, y, "text-anchor": anchor }, Units.length(valueM, 1));
    return draft("svg", { viewBox: "0 0 320 90" },
      draft("polyline", { points: `${LEFT},${TOP} ${LEFT},${TOP + HEIGHT} ${LEFT + WIDTH},${TOP + HEIGHT}` }), ...paths,
      label(LEFT - 4, TOP + 5, "end", high), label(LEFT - 4, TOP + HEIGHT, "end", low),
      label(LEFT, TOP + HEIGHT + 14, "start", 0), label(LEFT + WIDTH, TOP + HEIGHT + 14, "end", total));
  }

  return { byId, create, say, complain, show, showLegend, drawProfiles };
})();
