// Loads the numbers that web_layers.py wrote. Places are [x, y] in the CRS; boxes are [west, south, east, north].
"use strict";

const waiting = new Map();

function unpack(text) {
  const bytes = atob(text), packed = new Uint8Array(bytes.length);
  for (let i = 0; i < bytes.length; i++) packed[i] = bytes.charCodeAt(i);
  return new Response(new Blob([packed]).stream().pipeThrough(new DecompressionStream("deflate"))).arrayBuffer();
}

// Every script with data calls this.
function received(name, text) {
  waiting.get(name)(unpack(text));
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
      kept.set(name, site.embedded ? unpack(site.embedded[name]) : new Promise((resolve, reject) => {
        waiting.set(name, resolve);
        run(name).catch((error) => { kept.delete(name); reject(error); });
      }));
      for (const old of kept.keys()) if (kept.size > MOST_KEPT && !waiting.has(old)) kept.delete(old);
    }
    return kept.get(name);
  };

  const loadJson = async (name) => JSON.parse(new TextDecoder().decode(await load(name)));

  const overlaps = (a, b) => a[0] <= b[2] && b[0] <= a[2] && a[1] <= b[3] && b[1] <= a[3];

  // Calls `visit` for each cell of a raster that overlaps a box, with its place and a function that reads its bands.
  async function eachPlace({ cell, tiles }, box, visit) {
    for (const tile of tiles.filter((one) => overlaps(one.box, box))) {
      const values = new Float32Array(await load(tile.name)), size = tile.rows * tile.columns, [west, , , north] = tile.box;
      const span = (from, to, count) => [Math.max(Math.floor(from / cell), 0), Math.min(Math.floor(to / cell), count - 1)];
      const [left, right] = span(box[0] - west, box[2] - west, tile.columns);
      const [top, bottom] = span(north - box[3], north - box[1], tile.rows);
      for (let row = top; row <= bottom; row++) for (let column = left; column <= right; column++) {
        visit(west + (column + 0.5) * cell, north - (row + 0.5) * cell, (band) => values[band * size + row * tile.columns + column]);
      }
    }
  }

  // The same for the cells of the surface. Heights and sigmas are metres.
  const eachCell = (heights, box, visit) => eachPlace(heights, box, (x, y, read) => {
    const state = read(4);
    if (state) visit({ x, y, height: read(0), own: read(1), shared: read(2), gap: read(3), isKnown: state % 2 === 1, isMeasured: state >= 2 });
  });

  // The first `count` bands of a raster at a place; NaN outside.
  async function valuesAt(raster, place, count) {
    let found = Array(count).fill(NaN);
    await eachPlace(raster, [...place, ...place], (x, y, read) => { found = found.map((_, band) => read(band)); });
    return found;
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

  return { run, load, loadJson, eachCell, cellAt, valuesAt, pointsIn };
})();
