// The photos that see a place, with the place marked. web_photos.py wrote them. Places are [x, y, z] in the unit of x.
"use strict";

const Photos = (() => {
  const { sum, sortedBy, distance } = Geometry;
  // A line of sight starts so many cells from its place. It may graze the surface by one cell, and by its sigma.
  const CLEAR_CELLS = 1.5, MOST_STEPS = 300;
  const byId = (id) => document.getElementById(id);
  const toUnit = (valueM) => valueM / site.photos.unit_m;
  let viewer, shown, views = [], number = 0;

  // The pixel [column, row] from the upper left corner; null beyond the photo, and where it is masked.
  function project({ centre, axes, lens, widest, box, size, shown: blocks }, place) {
    const [x, y, z] = axes.map((axis) => sum(axis.map((factor, k) => factor * (place[k] - centre[k]))));
    const radius = Math.max(Math.hypot(x, y), 1e-12);
    const angle = Math.atan2(radius, z);
    const [a, b] = [x, y].map((one) => (one * angle) / radius);
    if (angle > widest || a < box[0] || b < box[1] || a > box[2] || b > box[3]) return null;
    const terms = site.photos.powers.map(([i, j]) => (a / widest) ** i * (b / widest) ** j);
    const shares = lens.map((factors) => sum(factors.map((factor, k) => factor * terms[k])));
    if (shares.some((share) => share < 0 || share >= 1)) return null;
    const [column, row] = shares.map((share) => Math.floor(share * site.photos.blocks));
    return blocks[row * site.photos.blocks + column] === "1" ? shares.map((share, k) => share * size[k]) : null;
  }

  // Whether the surface stands between a place and a camera.
  async function isHidden(place, eye) {
    const { cell } = site.heights;
    const length = distance(place, eye);
    const rise = eye[2] - place[2];
    const reach = rise > 0 ? length * Math.min((site.photos.highest - place[2]) / rise, 1) : length;
    for (let along = CLEAR_CELLS * cell; along < reach; along += Math.max(cell, reach / MOST_STEPS)) {
      const found = await Data.cellAt(site.heights, Geometry.between(place, eye, along / length));
      if (found && toUnit(found.height - found.own) > place[2] + (rise * along) / length + cell) return true;
    }
    return false;
  }

  // The photos that see a place at a height in m, each with its pixel. In the first, an error of the height matters least.
  async function find([x, y], heightM) {
    const place = [x, y, toUnit(heightM)];
    const found = [];
    for (const photo of await Data.loadJson(site.photos.name)) {
      const pixel = project(photo, place);
      if (pixel && !await isHidden(place, photo.centre)) found.push({ photo, pixel });
    }
    return sortedBy(found, ({ photo }) => Math.atan2(distance(place, photo.centre), photo.centre[2] - place[2]));
  }

  function draw() {
    const { photo, pixel } = views[number];
    const [width, height] = photo.size;
    const bounds = L.latLngBounds([-height, 0], [0, width]);
    const at = [-pixel[1], pixel[0]];
    byId("photo-name").textContent = `${number + 1} of ${views.length}: ${photo.name}`;
    byId("previous").disabled = byId("next").disabled = views.length < 2;
    viewer.invalidateSize({ pan: false }).setView(at, viewer.getZoom(), { animate: false });
    const picture = L.imageOverlay(`files/${photo.file}`, bounds, { alt: photo.name });
    picture.on("error", () => { byId("photo-name").textContent = `The file files/${photo.file} is missing.`; });
    const icon = L.divIcon({ className: "photo-mark", iconSize: [36, 36] });
    shown.clearLayers().addLayer(picture).addLayer(L.marker(at, { icon, interactive: false, keyboard: false }));
  }

  function turn(step) {
    number = (number + step + views.length) % views.length;
    draw();
  }

  // Shows what `find` gave; nothing closes the pane.
  function show(found) {
    if (!site.photos) return;
    views = found;
    number = 0;
    byId("album").hidden = !views.length;
    if (!views.length) return;
    if (!viewer) {
      viewer = L.map("photo", { crs: L.CRS.Simple, minZoom: -3, maxZoom: 3, zoomSnap: 0.5, attributionControl: false }).setView([0, 0], 0);
      shown = L.layerGroup().addTo(viewer);
      byId("previous").onclick = () => turn(-1);
      byId("next").onclick = () => turn(1);
      byId("close").onclick = () => show([]);
      new ResizeObserver(() => { if (views.length) viewer.invalidateSize(); }).observe(byId("photo"));
    }
    draw();
  }

  return { find, show };
})();
