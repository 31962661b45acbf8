// Loads the numbers that web_layers.py wrote. Places are [x, y] in the CRS; boxes are [west, south, east, north].
"use strict";

const waiting = new Map();

// Every script with data calls this.
function received(name, text) {
  const bytes = atob(text), packed = new Uint8Array(bytes.length);
  for (let i = 0; i < bytes.length; i++) packed[i] = bytes.charCodeAt(i);
  waiting.get(name)(new Response(new Blob([packed]).stream().pipeThrough(new DecompressionStream("deflate"))).arrayBuffer());
  waiting.delete(name);
}

const Data = (() => {
  const MOST_KEPT = 48, kept = new Map();

  const run = (name) => new Promise((resolve, reject) => {
    const script = Object.assign(document.createElement("script"), { src: `files/${name}.js`, onload: resolve });
    script.onerror = () => reject(new Error(`The file files/${name}.js is missing. Unpack or copy the whole folder.`));
    document.head.append(script);
    script.remove();
  });

  const load = (name) => {
    if (!kept.has(name)) {
      kept.set(name, new Promise((resolve, reject) => {
        waiting.set(name, resolve);
        run(name).catch((error) => { kept.delete(name); reject(error); });
      }));
      for (const old of kept.keys()) if (kept.size > MOST_KEPT && !waiting.has(old)) kept.delete(old);
    }
    return kept.get(name);
  };

  const overlaps = (a, b) => a[0] <= b[2] && b[0] <= a[2] && a[1] <= b[3] && b[1] <= a[3];

  // Calls `visit` for each cell of the surface that overlaps a box. Heights and sigmas are metres.
  async function eachCell(heights, box, visit) {
    const { cell } = heights;
    for (const tile of heights.tiles.filter((one) => overlaps(one.box, box))) {
      const values = new Float32Array(await load(tile.name)), size = tile.rows * tile.columns, [west, , , north] = tile.box;
      const span = (from, to, count) => [Math.max(Math.floor(from / cell), 0), Math.min(Math.floor(to / cell), count - 1)];
      const [left, right] = span(box[0] - west, box[2] - west, tile.columns);
      const [top, bottom] = span(north - box[3], north - box[1], tile.rows);
      for (let row = top; row <= bottom; row++) for (let column = left; column <= right; column++) {
        const i = row * tile.columns + column, state = values[4 * size + i];
        if (state) visit({
          x: west + (column + 0.5) * cell, y: north - (row + 0.5) * cell, height: values[i], own: values[size + i],
          shared: values[2 * size + i], gap: values[3 * size + i], isKnown: state % 2 === 1, isMeasured: state >= 2,
        });
      }
    }
  }

  // The cell at a place; null outside the surface.
  async function cellAt(heights, place) {
    let found = null;
    await eachCell(heights, [...place, ...place], (cell) => { found = cell; });
    return found;
  }

  // The sparse points [x, y, z] in a box, in their stored order.
  async function pointsIn(parts, box) {
    const found = [];
    for (const part of parts.filter((one) => overlaps(one.box, box))) {
      const xyz = new Float64Array(await load(part.name));
      for (let i = 0; i < xyz.length; i += 3) {
        if (overlaps([xyz[i], xyz[i + 1], xyz[i], xyz[i + 1]], box)) found.push([xyz[i], xyz[i + 1], xyz[i + 2]]);
      }
    }
    return found;
  }

  return { run, load, eachCell, cellAt, pointsIn };
})();
