// The map and its tools. All texts from the data reach the page as text, never as HTML.
"use strict";

(() => {
  const { range, sum, least, most, distance, between, area, signedArea, contains, crosses } = Geometry;
  const PROFILE_PLACES = 300, HINTS = {
    point: "Click the map for coordinates and height.",
    line: "Click along a line for its length and profile.",
    outline: "Click the corners around a pile, on the ground. Then press Finish.",
    hole: "Click the corners of a hole in this outline. Then press Finish.",
  };
  const byId = (id) => document.getElementById(id);
  const create = (tag, ...children) => { const made = document.createElement(tag); made.append(...children); return made; };
  const say = (text) => { byId("hint").textContent = text; };
  const press = (id, isOn) => byId(id).setAttribute("aria-pressed", isOn);
  const isPressed = (id) => byId(id).getAttribute("aria-pressed") === "true";
  const format = (value, digits = 2) => value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  addEventListener("unhandledrejection", (event) => say(event.reason.message));

  // At zoom 0, a pixel of the screen is one of the orthophoto. Each level of the pyramid is one zoom less.
  const { box: [west, south, east, north], cell, top, tile_px: tileSize } = site.pyramid, { metres, units } = site;
  const crs = L.extend({}, L.CRS.Simple, {
    transformation: new L.Transformation(1 / cell, -west / cell, -1 / cell, north / cell),
    distance: (a, b) => Math.hypot((a.lng - b.lng) * metres[0], (a.lat - b.lat) * metres[1]),
  });
  const swap = ([x, y]) => [y, x], whole = L.latLngBounds([south, west], [north, east]), zooms = { minZoom: -top - 2, maxZoom: 3 };
  const map = L.map("map", { crs, ...zooms, zoomSnap: 0.25, doubleClickZoom: false, attributionControl: false, maxBounds: whole.pad(1) });
  window.webMap = map.fitBounds(whole);
  L.control.scale({ imperial: units[0] !== "m", position: "topright" }).addTo(map);
  const label = (shape, text, direction) => shape.bindTooltip(create("span", text), { permanent: true, direction });

  const Pyramid = L.TileLayer.extend({
    getTileUrl({ x, y, z }) {
      const name = `${-z}_${x}_${y}`;
      return this.options.names.has(name) ? `files/${this.options.key}_${name}.webp` : L.Util.emptyImageUrl;
    },
  });
  const pictures = site.layers.map(({ key, tiles, finest }) =>
    new Pyramid("", { key, names: new Set(tiles), tileSize, ...zooms, minNativeZoom: -top, maxNativeZoom: -finest, bounds: whole }));

  function showLayer() {
    const number = byId("layer").selectedIndex, { legend, caption = "" } = site.layers[number];
    pictures.forEach((one, i) => (i === number ? one.addTo(map) : one.remove()));
    byId("legend").replaceChildren();
    if (!legend) return;
    const bar = create("div", ...legend.limits.map((value) => create("span", format(value))));
    bar.style.borderImageSource = `linear-gradient(to right, ${legend.stops.map((rgb) => `rgb(${rgb})`)})`;
    byId("legend").append(legend.quantity, bar, caption);
  }
  byId("layer").onchange = () => { showModel(false); showLayer(); };

  let contours, model;
  if (site.contours) byId("contours").onclick = async () => {
    press("contours", !isPressed("contours"));
    contours ??= Data.load(site.contours.name).then((bytes) => {
      const renderer = L.canvas({ pane: "contours", tolerance: 3 });
      map.createPane("contours").style.zIndex = 300;
      return L.layerGroup(JSON.parse(new TextDecoder().decode(bytes)).map(([text, isIndex, isFilled, line]) =>
        L.polyline(line.map(swap), { renderer, color: "#ff9d2e", weight: isIndex ? 2.5 : 1.2, dashArray: isFilled ? "4 4" : null })
          .bindTooltip(create("span", text), { sticky: true })));
    });
    const lines = await contours;
    if (isPressed("contours")) lines.addTo(map); else lines.remove();
  };

  function showModel(isOn) {
    if (!site.model) return;
    press("turn", isOn);
    byId("model").hidden = !isOn;
    if (isOn) model ??= loadModel();
  }

  async function loadModel() {
    byId("model").textContent = "Loading the model…";
    try {
      const [, ...parts] = await Promise.all([Data.run("model-viewer-umd.min"), ...site.model.map(Data.load)]);
      const viewer = create("model-viewer"), options = {
        src: URL.createObjectURL(new Blob(parts)), alt: "The 3D model", "camera-controls": "", "interaction-prompt": "none",
        "camera-orbit": "0deg 55deg 80%", "min-camera-orbit": "auto auto 2%", "tone-mapping": "none",
      };
      for (const option of Object.entries(options)) viewer.setAttribute(...option);
      viewer.addEventListener("error", () => { byId("model").textContent = "This browser cannot show the model."; });
      byId("model").replaceChildren(viewer);
    } catch (error) {
      byId("model").textContent = error.message;
    }
  }
  if (site.model) byId("turn").onclick = () => showModel(!isPressed("turn"));

  for (const { name, at } of site.control) {
    label(L.circleMarker(swap(at), { radius: 5, color: "#fff", fillColor: "#d22", fillOpacity: 1, interactive: false }), name, "right").addTo(map);
  }

  // Stored rings may repeat a corner, such as the first one.
  const distinct = (ring) => ring.filter((corner, i) => distance(corner, ring[(i + 1) % ring.length]) > 0);
  const outlines = site.outlines.map(({ name, rings }) => ({ name, rings: rings.map(distinct) }));
  const shapes = L.layerGroup().addTo(map);
  let tool, corners = [], chosen = null, drawn = 0, turn = 0;

  function draw() {
    const style = { color: "#ffe600", weight: 2, interactive: false };
    shapes.clearLayers();
    for (const one of outlines) {
      const colour = one === chosen ? style.color : "#3df";
      label(L.polygon(one.rings.map((ring) => ring.map(swap)), { ...style, color: colour, fillOpacity: 0.1 }), one.name, "center").addTo(shapes);
    }
    L.polyline(corners.map(swap), style).addTo(shapes);
    for (const corner of corners) L.circleMarker(swap(corner), { ...style, radius: 4 }).addTo(shapes);
    byId("drawing").hidden = tool === "point" || !corners.length;
    byId("chosen").hidden = !chosen || !(tool === "outline" || tool === "hole") || corners.length > 0;
    byId("outlines").replaceChildren(...outlines.map((one) => new Option(one.name, one.name, false, one === chosen)));
    byId("outlines").hidden = outlines.length < 2;
    byId("level").hidden = byId("base").value !== "height";
  }

  // Shows what `measure` gives, unless the user has gone on meanwhile. A row is a name and a text, or an element.
  async function show(measure) {
    const mine = ++turn, results = byId("results");
    results.ariaBusy = "true";
    const rows = await measure().catch((error) => [create("p", error.message)]);
    if (mine !== turn) return;
    results.replaceChildren(...rows.map((row) => (Array.isArray(row) ? create("p", create("b", row[0]), " ", row[1]) : row)));
    results.ariaBusy = "false";
  }

  const describeHeight = (heightM) => `${format(heightM / metres[2])} ${units[1]}`;

  async function measurePoint(place) {
    const found = await Data.cellAt(site.heights, place), rows = [["x, y", `${place.map((one) => one.toFixed(2)).join(", ")} ${units[0]}`]];
    if (!found) return [...rows, ["Height", "unknown here"]];
    rows.push(["Height", describeHeight(found.height) + (found.gap > 0 ? " (filled, not measured)" : "")]);
    if (!site.has_sigmas) return rows;
    return [...rows, ["Its own sigma", describeHeight(found.own)], ["Shared by the whole map", describeHeight(found.shared)]];
  }

  async function measureLine(line) {
    if (line.length < 2) return [];
    const lengths = line.slice(1).map((corner, i) => crs.distance(L.latLng(swap(line[i])), L.latLng(swap(corner))));
    const total = sum(lengths), profile = [];
    for (const [i, length] of lengths.entries()) {
      const steps = Math.ceil((PROFILE_PLACES * length) / total), start = sum(lengths.slice(0, i));
      for (const step of range(steps + 1)) {
        const found = await Data.cellAt(site.heights, between(line[i], line[i + 1], step / steps));
        profile.push([start + (length * step) / steps, found?.height ?? NaN]);
      }
    }
    const heights = profile.map((one) => one[1]).filter(Number.isFinite), low = least(heights), high = most(heights);
    const rows = [["Level length", `${format(total)} m`]], rise = profile.at(-1)[1] - profile[0][1];
    if (!heights.length) return rows;
    if (Number.isFinite(rise)) rows.push(["Rise", describeHeight(rise)]);
    const [picture, path] = ["svg", "path"].map((tag) => document.createElementNS("http://www.w3.org/2000/svg", tag));
    // The line breaks where the surface is missing.
    path.setAttribute("d", profile.map(([along, height], i) => (Number.isNaN(height) ? "" :
      `${Number.isFinite(profile[i - 1]?.[1]) ? "L" : "M"}${(300 * along) / total} ${75 - (70 * (height - low)) / (high - low || 1)}`)).join(""));
    picture.setAttribute("viewBox", "0 0 300 80");
    picture.append(path);
    return [...rows, ["Profile", `from ${describeHeight(low)} to ${describeHeight(high)}`], picture];
  }

  async function measureOutline({ rings }) {
    const rows = [["Area", `${format(area(rings) * metres[0] * metres[1], 1)} m²`]];
    const base = byId("base").value === "height" ? byId("level").valueAsNumber : byId("base").value;
    if (Number.isNaN(base)) return [...rows, create("p", "Type the height of the base.")];
    const { values, sigmas, warnings, problem } = await measureVolume(site, rings, base, outlines.map((one) => one.rings));
    if (problem) return [...rows, create("p", problem)];
    for (const [k, name] of ["Net", "Cut", "Fill"].entries()) {
      // Two digits of the error, and the volume as precisely.
      const digits = Math.max(0, 1 - Math.floor(Math.log10(Math.max(sigmas[k], 0.01))));
      rows.push([name, `${format(values[k], digits)}${site.has_sigmas ? ` ± ${format(sigmas[k], digits)}` : ""} m³`]);
    }
    const note = `Cut lies above the base, and fill below it. ${site.has_sigmas ? "± is one sigma." : "Do not rely on these volumes."}`;
    return [...rows, ...warnings.map((text) => ["Warning", text]), create("small", note)];
  }

  function update() {
    const now = [...corners];
    draw();
    say(HINTS[tool]);
    byId("name").value = chosen?.name ?? "";
    if (tool === "point" && now.length) show(() => measurePoint(now[0]));
    else if (tool === "line") show(() => measureLine(now));
    else show(async () => (tool === "outline" && chosen && !now.length ? measureOutline(chosen) : []));
  }

  function choose(name) {
    [tool, corners] = [name, []];
    for (const button of document.querySelectorAll("[data-tool]")) press(button.id, button.id === name);
    if (name === "outline") chosen ??= outlines[0];
    showModel(false);
    update();
  }

  function finish() {
    if (tool === "line") {
      corners = [];
      byId("drawing").hidden = true;
      return;
    }
    const rings = [...(tool === "hole" ? chosen.rings : []), corners];
    if (corners.length < 3 || !signedArea(corners)) return say("An outline needs three corners that are not on one line.");
    if (crosses(rings)) return say("The edges cross. Press Undo, and go round in one direction.");
    if (tool !== "hole") outlines.push(chosen = { name: `Area ${++drawn}`, rings });
    else if (contains(chosen.rings, corners[0]) && !chosen.rings.some((ring) => contains([corners], ring[0]))) chosen.rings = rings;
    else return say("A hole must lie inside its outline, and apart from other holes.");
    choose("outline");
  }

  map.on("click", ({ latlng, containerPoint }) => {
    const isNear = (corner) => corner && map.latLngToContainerPoint(swap(corner)).distanceTo(containerPoint) < 6;
    // A double click ends a shape, and so does a click on the first corner of an outline.
    if (tool !== "point" && (isNear(corners.at(-1)) || (tool !== "line" && corners.length > 2 && isNear(corners[0])))) return finish();
    corners = [...(tool === "point" ? [] : corners), [latlng.lng, latlng.lat]];
    update();
  });
  for (const button of document.querySelectorAll("[data-tool]")) button.onclick = () => choose(button.id);
  byId("finish").onclick = finish;
  byId("undo").onclick = () => { corners.pop(); update(); };
  byId("base").onchange = byId("level").onchange = update;
  byId("outlines").onchange = () => { chosen = outlines[byId("outlines").selectedIndex]; choose("outline"); };
  byId("name").oninput = () => { chosen.name = byId("name").value; draw(); };
  byId("delete").onclick = () => { outlines.splice(outlines.indexOf(chosen), 1); chosen = outlines.at(-1); choose("outline"); };
  byId("save").onclick = () => {
    // GeoJSON's outlines run anticlockwise, and its holes clockwise.
    const closed = (ring, i) => (signedArea(ring) > 0 === !i ? [...ring, ring[0]] : [...ring, ring[0]].reverse());
    const features = outlines.map(({ name, rings }) => ({
      type: "Feature", properties: { name }, geometry: { type: "Polygon", coordinates: rings.map(closed) },
    }));
    const text = JSON.stringify({ type: "FeatureCollection", crs: { type: "name", properties: { name: site.crs } }, features });
    const href = URL.createObjectURL(new Blob([text], { type: "application/geo+json" }));
    Object.assign(create("a"), { href, download: "outlines.geojson" }).click();
    say("Look for outlines.geojson among your downloads.");
  };
  new ResizeObserver(() => map.invalidateSize({ pan: false })).observe(byId("map"));
  showLayer();
  choose("point");
})();
