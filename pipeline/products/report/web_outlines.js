// The outlines of the user, with their history and their file. Each is { name, rings, base }.
// A base is a word, or a height in the CRS; null while that height is not typed.
"use strict";

const Outlines = (() => {
  const { distance, signedArea, area, contains, sortedBy } = Geometry;
  // Stored rings may repeat a corner, such as the first one.
  const distinct = (ring) => ring.filter((corner, i) => distance(corner, ring[(i + 1) % ring.length]) > 0);
  let all = site.outlines.map(({ name, rings, base }) => ({ name, rings: rings.map(distinct), base })), chosen = 0;
  let saved = JSON.stringify(all), lastKind = "";
  const earlier = [];

  // Changes of one `kind` that follow each other, such as the letters of a name, are undone together.
  function change(next, number, kind = "") {
    if (!kind || kind !== lastKind) earlier.push([all, chosen]);
    [all, chosen, lastKind] = [next, number, kind];
  }

  function add(ring) {
    let number = 1;
    while (all.some(({ name }) => name === `Area ${number}`)) number++;
    change([...all, { name: `Area ${number}`, rings: [ring], base: "plane" }], all.length);
  }

  function save() {
    // GeoJSON's outlines run anticlockwise, and its holes clockwise.
    const closed = (ring, i) => (signedArea(ring) > 0 === !i ? [...ring, ring[0]] : [...ring, ring[0]].reverse());
    const features = all.map(({ name, rings, base }) => ({
      type: "Feature", properties: { name, base: `${base}` }, geometry: { type: "Polygon", coordinates: rings.map(closed) },
    }));
    const text = JSON.stringify({ type: "FeatureCollection", crs: { type: "name", properties: { name: site.crs } }, features });
    const href = URL.createObjectURL(new Blob([text], { type: "application/geo+json" }));
    Object.assign(document.createElement("a"), { href, download: "outlines.geojson" }).click();
    saved = JSON.stringify(all);
  }

  addEventListener("beforeunload", (event) => { if (JSON.stringify(all) !== saved) event.preventDefault(); });

  return {
    add, save,
    list: () => all,
    chosen: () => all[chosen],
    choose(one) { [chosen, lastKind] = [all.indexOf(one), ""]; },
    // The smallest one around a place.
    findAt: (place) => sortedBy(all.filter(({ rings }) => contains(rings, place)), ({ rings }) => area(rings))[0],
    edit: (values, kind) => change(all.map((one, i) => (i === chosen ? { ...one, ...values } : one)), chosen, kind),
    remove: () => change(all.filter((_, i) => i !== chosen), Math.max(all.length - 2, 0)),
    canUndo: () => earlier.length > 0,
    undo() { [all, chosen, lastKind] = [...earlier.pop(), ""]; },
  };
})();
