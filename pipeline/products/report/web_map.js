// The map and its tools. All texts from the data reach the page as text, never as HTML.
"use strict";

(() => {
  const { range, sum, least, most, clip, distance, between, middle, area, signedArea, contains, findInside, crosses } = Geometry;
  const { byId, create, say, complain, show, showLegend } = Panel;
  const PROFILE_PLACES = 300, MOST_NAMES = 5, HINTS = {
    point: "Click the map for coordinates and height.",
    line: "Click along a line for its length and profile.",
    outline: `Click the corners${site.no_volumes ? "" : " around a pile, on the ground"}. Then press Finish. A click on an outline chooses it.`,
    new: "Click the corners of the new outline. Then press Finish.",
    hole: "Click the corners of a hole in this outline. Then press Finish.",
    photos: "Click the map for the photos that see this place.",
  };
  const LABELS = {
    Orthophoto: "Orthomosaic", Surface: "Surface (DSM)", "Shaded surface": "Surface (DSM)", Terrain: "Terrain (DTM)", VARI: "VARI (uncalibrated)",
    Sigma: "Vertical sigma", "Height sigma": "Vertical sigma", "Position sigma": "Horizontal sigma",
  };
  const press = (id, isOn) => byId(id).setAttribute("aria-pressed", isOn);
  const isPressed = (id) => byId(id).getAttribute("aria-pressed") === "true";
  const capitalize = (text) => text[0].toUpperCase() + text.slice(1);

  const { metres_per_unit: metres, units, changes } = site, swap = ([x, y]) => [y, x], boundsOf = (box) => L.latLngBounds(swap(box), swap(box.slice(2)));
  const groundDistance = (a, b) => Math.hypot((a[0] - b[0]) * metres[0], (a[1] - b[1]) * metres[1]);

  const Pyramid = L.TileLayer.extend({
    getTileUrl({ x, y, z }) {
      const name = `${-z}_${x}_${y}`;
      const suffix = this.options.jpegs.has(name) ? "jpg" : "webp";
      return this.options.names.has(name) ? `files/${this.options.key}_${name}.${suffix}` : L.Util.emptyImageUrl;
    },
  });
  // The pixels of a level may be a little smaller than its zoom says. Its tiles shrink towards the corner of the map.
  Pyramid.addInitHook("on", "tileloadstart", ({ target, tile, coords }) => {
    const scale = target.options.scales?.[-coords.z];
    if (!scale) return;
    const corner = L.DomUtil.getPosition(tile).subtract(coords.scaleBy(target.getTileSize()));
    Object.assign(tile.style, { transformOrigin: `${corner.x}px ${corner.y}px`, scale: scale.join(" ") });
  });
  const overlay = ({ picture, box, has_cells: hasCells }) =>
    L.imageOverlay(site.embedded ? picture : `files/${picture}`, boundsOf(box), { pane: "tilePane", zIndex: 2, className: hasCells ? "cells" : "" });

  // A pixel of the finest picture grows to eight on the screen, and more if the map would stay small.
  const finest = Math.min(site.pyramid.cell / 8, (site.later?.pyramid.cell ?? Infinity) / 8, (site.pyramid.box[2] - site.pyramid.box[0]) / 4096);
  const closest = Math.ceil(Math.log2(site.pyramid.cell / finest));

  // A view shows one flight. Places are those of the first one; `own` gives them in the data of a later one.
  // At zoom 0, a pixel of the screen is one of the orthophoto. Each level of the pyramid is one zoom less.
  function openView(id, flight) {
    const { box, cell, top, tile_px: tileSize } = flight.pyramid, shift = flight.shift ?? [0, 0];
    const [west, south, east, north] = box.map((edge, k) => edge - shift[k % 2]), whole = boundsOf([west, south, east, north]);
    const crs = L.extend({}, L.CRS.Simple, {
      transformation: new L.Transformation(1 / cell, -west / cell, -1 / cell, north / cell),
      distance: (a, b) => groundDistance([a.lng, a.lat], [b.lng, b.lat]),
    });
    const level = Math.log2(cell / site.pyramid.cell), zooms = { minZoom: level - site.pyramid.top - 2, maxZoom: level + closest }, isFirst = flight === site;
    const map = L.map(id, { crs, ...zooms, zoomSnap: site.later ? 0 : 0.25, doubleClickZoom: false, attributionControl: false, zoomControl: isFirst });
    const pictures = flight.layers.map((one) => (one.picture ? overlay(one) : new Pyramid("", {
      key: one.key, names: new Set(one.tiles), jpegs: new Set(one.jpegs), scales: one.scales,
      tileSize, ...zooms, minNativeZoom: -top, maxNativeZoom: -one.finest, bounds: whole,
    })));
    for (const picture of pictures) picture.on("tileerror", () => say("A picture of the map is missing. Unpack or copy the whole folder.", true));
    if (flight.name) {
      const onAdd = () => Object.assign(create("div", flight.name), { className: "date" });
      Object.assign(L.control({ position: "topright" }), { onAdd }).addTo(map);
    }
    const own = ([x, y]) => [x + shift[0], y + shift[1]];
    // How much higher this map lies than the first one, m.
    const lift = ([x, y]) => {
      if (!flight.bend) return 0;
      const [left, bottom, right, upper] = changes.box, u = clip((x - left) / (right - left), 0, 1), v = clip((upper - y) / (upper - bottom), 0, 1);
      return sum([1, u, v, u * u, u * v, v * v].map((term, k) => term * flight.bend[k]));
    };
    const cellAt = async (place) => {
      const found = await Data.cellAt(flight.heights, own(place));
      return found && { ...found, height: found.height - lift(place) };
    };
    return { flight, map: map.fitBounds(whole), whole, pictures, shapes: L.layerGroup().addTo(map), own, lift, cellAt, level };
  }
  const views = [openView("map", site), ...(site.later ? [openView("later", site.later)] : [])], [{ map, whole }] = views;
  window.webMap = map;
  window.laterMap = views[1]?.map;

  let scaleBar;
  function showScale() {
    scaleBar?.remove();
    if (byId("units")) scaleBar = L.control.scale({ metric: !Units.inFeet(), imperial: Units.inFeet(), position: "topright" }).addTo(map);
  }

  // Both views show the same ground at the same scale, whichever one is moved.
  let isFollowing = false;
  for (const view of views) {
    const other = views.find((one) => one !== view);
    view.map.setMaxBounds(views.reduce((all, one) => all.extend(one.whole), whole.pad(0)).pad(1));
    if (!other) continue;
    view.map.on("move", () => {
      if (isFollowing) return;
      isFollowing = true;
      other.map.setView(view.map.getCenter(), view.map.getZoom() - view.level + other.level, { animate: false });
      isFollowing = false;
    });
  }
  map.on("fit", () => map.invalidateSize().fitBounds(whole, { animate: false }).fire("move"));

  const layers = [...(site.later?.layers ?? []).filter(({ name }) => !site.layers.some((one) => one.name === name)), ...site.layers];
  const shownLayer = () => layers[byId("layer").selectedIndex];
  byId("layer").append(...layers.map(({ name }) => capitalize(name)).map((name) => new Option(LABELS[name] ?? name, name)));

  function showLayer() {
    for (const view of views) {
      // A flight without its photos shows its surface.
      const number = Math.max(view.flight.layers.findIndex((one) => one.name === shownLayer().name), 0);
      view.pictures.forEach((one, i) => (i === number ? one.addTo(view.map) : one.remove()));
    }
    showLegend([shownLayer(), changes && isPressed("changes") && changes]);
  }

  byId("layer").onchange = () => { showModel(false); showLayer(); if (tool === "point") update(); };

  if (changes) {
    const { areas } = changes, later = views[1].map;
    const numbers = areas.flatMap(({ at, confirmed }, i) => (confirmed ? L.tooltip(swap(at), { content: `${i + 1}`, permanent: true, direction: "top" }) : []));
    const shown = L.layerGroup([overlay(changes), ...numbers]).addTo(later);
    byId("changes").onclick = () => {
      press("changes", !isPressed("changes"));
      if (isPressed("changes")) shown.addTo(later); else shown.remove();
      showLayer();
    };
    byId("areas").hidden = false;
    const listAreas = () => byId("areas").replaceChildren(
      new Option(areas.length ? "Go to a changed area…" : "Nothing changed significantly"),
      ...areas.map((one, i) => new Option(`${i + 1}: ${one.volume > 0 ? "+" : ""}${Units.volume(one.volume, one.sigma)}${one.confirmed ? "" : " (unconfirmed)"}`)));
    listAreas();
    Units.onChange(listAreas);
    byId("areas").onchange = () => {
      const one = areas[byId("areas").selectedIndex - 1], reach = (1.5 * Math.sqrt(one?.area)) / metres[0];
      if (one) map.fitBounds(boundsOf([-reach, reach].flatMap((off) => one.at.map((middle) => middle + off))), { animate: false });
      else map.fire("fit");
    };
  }

  const { nameOverlaysAt } = addLines(map);

  let model;
  function showModel(isOn) {
    if (!site.model) return;
    press("turn", isOn);
    byId("model").hidden = !isOn;
    if (isOn) model ??= loadModel();
  }

  // The first view of a GLB file that names a subject.
  async function aimAtSubject(file) {
    const length = new DataView(await file.slice(12, 16).arrayBuffer()).getUint32(0, true);
    const { subject } = JSON.parse(await file.slice(20, 20 + length).text()).asset.extras;
    if (!subject) return {};
    return {
      "camera-target": subject.centre.map((value) => `${value}m`).join(" "),
      "camera-orbit": `0deg 70deg ${3.5 * subject.radius_m}m`,
    };
  }
  async function loadModel() {
    byId("model").textContent = "Loading the model…";
    try {
      const [, ...parts] = await Promise.all([Data.run("model-viewer-umd.min"), ...site.model.map(Data.load)]);
      const file = new Blob(parts), viewer = create("model-viewer"), options = {
        src: URL.createObjectURL(file), alt: "The 3D model", "camera-controls": "", "interaction-prompt": "none",
        "camera-orbit": "0deg 55deg 80%", "min-camera-orbit": "auto auto 2%", "tone-mapping": "none",
        ...(await aimAtSubject(file)),
      };
      for (const option of Object.entries(options)) viewer.setAttribute(...option);
      viewer.addEventListener("error", () => { byId("model").textContent = "This browser cannot show the model."; });
      byId("model").replaceChildren(viewer);
    } catch (error) {
      byId("model").textContent = error.message;
    }
  }
  if (site.model) byId("turn").onclick = () => {
    if (showsCloud()) showCloud(false);
    showModel(!isPressed("turn"));
  };

  // The points take the place of the map and its tools; `cloud` is a promise.
  let cloud;
  const showsCloud = () => Boolean(site.cloud) && isPressed("show-cloud");
  async function loadCloud() {
    if (!create("canvas").getContext("webgl2")) throw new Error("This browser cannot show the points: it has no WebGL 2.");
    await Promise.all(["deck", "web_octree", "web_offsets", "web_cloud_view", "web_cloud"].map(Data.run));
    return (window.webCloud = await openCloud(byId("cloud-view"), map));
  }

  async function showCloud(isOn) {
    press("show-cloud", isOn);
    showModel(false);
    byId("cloud-view").hidden = byId("colours").hidden = !isOn;
    if (!isOn) {
      showLayer();
      return update();
    }
    choose("point");
    showLegend([]);
    say("Loading the points…");
    const opened = await (cloud ??= loadCloud());
    if (!showsCloud()) return;
    opened.followMap();
    opened.update();
  }
  if (site.cloud) byId("show-cloud").onclick = () => showCloud(!showsCloud()).catch(complain);

  const MARKS = { "control point": "#d22", checkpoint: "#1a8fe3", "photo left out": "#222" };
  for (const { kind, name, at } of site.marks) {
    const mark = L.circleMarker(swap(at), { radius: 5, color: "#fff", weight: 2, fillColor: MARKS[kind], fillOpacity: 1 });
    const text = create("span", kind === "control point" ? name : `${name} (${kind})`);
    mark.bindTooltip(text, { permanent: kind !== "photo left out", direction: "right" }).addTo(map);
  }

  // A line that `isFinished` stays until the next one begins.
  let tool, corners = [], isFinished = false;

  const takesOnePlace = () => tool === "point" || tool === "photos";
  const drawsOutlines = () => ["outline", "new", "hole"].includes(tool);
  const isDrawing = () => !takesOnePlace() && corners.length > 0 && !isFinished;
  // The outline whose fields and results are shown.
  const findShown = () => (tool === "outline" && !corners.length ? Outlines.chosen() : undefined);

  function draw() {
    const style = { color: "#ffe600", weight: 2, interactive: false };
    for (const { shapes } of views) {
      shapes.clearLayers();
      for (const one of Outlines.list()) {
        const colour = one === Outlines.chosen() ? style.color : "#3df";
        L.polygon(one.rings.map((ring) => ring.map(swap)), { ...style, color: colour, fillOpacity: 0.1 }).addTo(shapes);
        // Leaflet's own middle of a polygon loses its digits far from the origin.
        L.tooltip(swap(findInside(one.rings)), { content: create("span", one.name), permanent: true, direction: "center" }).addTo(shapes);
      }
      L.polyline(corners.map(swap), style).addTo(shapes);
      for (const corner of corners) L.circleMarker(swap(corner), { ...style, radius: 4 }).addTo(shapes);
    }
  }

  // Within a tool, each control keeps its place, and is only disabled.
  function showControls() {
    const shown = findShown(), hasLevel = Boolean(shown) && typeof shown.base !== "string";
    byId("drawing").hidden = takesOnePlace();
    for (const id of ["chosen", "new", "hole", "delete", "save"]) byId(id).hidden = !drawsOutlines();
    const isEnabled = {
      outlines: shown, name: shown, base: shown, level: hasLevel, hole: shown || tool === "hole", delete: shown,
      finish: isDrawing(), undo: corners.length || (drawsOutlines() && Outlines.canUndo()), save: Outlines.list().length,
    };
    for (const [id, value] of Object.entries(isEnabled)) byId(id).disabled = !value;
    byId("outlines").replaceChildren(...Outlines.list().map((one) => new Option(one.name, one.name, false, one === Outlines.chosen())));
  }

  function showFields() {
    const { name = "", base = "plane" } = findShown() ?? {};
    byId("name").value = name;
    byId("base").value = typeof base === "string" ? base : "height";
    byId("level").value = Number.isFinite(base) ? Number(((base * metres[2]) / Units.lengthM()).toFixed(4)) : "";
  }

  // The rows of each flight, below its name if there are two.
  const ofEach = async (measure) => (await Promise.all(views.map(async (view) =>
    [...(site.later ? [create("h4", view.flight.name)] : []), ...await measure(view)]))).flat();

  async function measurePoint(place) {
    const rows = [["x, y", `${place.map((one) => one.toFixed(2)).join(", ")} ${units[0]}`]], { values, legend, classes } = shownLayer();
    const [value, isFilled] = values ? await Data.valuesAt(values, place, 2) : [];
    const remark = isFilled ? " (filled, not measured)" : "";
    const pointClass = classes?.find(({ code }) => code === value);
    if (pointClass) rows.push(["Class", isFilled ? "not seen" : `${pointClass.label} (ASPRS ${pointClass.code})`]);
    if (legend && Number.isFinite(value)) {
      const name = capitalize(legend.quantity);
      rows.push(legend.unit_m ? [name.replace(/ \(.*?\)/, ""), Units.length(value * legend.unit_m) + remark] : [name, `${Number(value.toFixed(2))}`]);
    }
    rows.push(...nameOverlaysAt(place).slice(0, MOST_NAMES).map((name) => ["Overlay", name]));
    if (changes) {
      const [change, sigma, state] = await Data.valuesAt(changes.values, place, 3), kind = ["not significant", "significant", "unconfirmed"][state];
      rows.push(["Change", Number.isFinite(change) ? `${change > 0 ? "+" : ""}${Units.lengthWithSigma(change, sigma)}, ${kind}` : "not compared here"]);
    }
    return [...rows, ...await ofEach(async ({ cellAt }) => {
      const found = await cellAt(place);
      if (!found) return [["Height", "unknown here"]];
      const height = ["Height", Units.length(found.height) + (found.gap > 0 ? " (filled, not measured)" : "")];
      // What a whole map shares is taken out of a comparison.
      const sigmas = [["Its own sigma", Units.length(found.own)], ["Shared by the whole map", Units.length(found.shared)]];
      return [height, ...sigmas.slice(0, site.has_sigmas * (changes ? 1 : 2))];
    })];
  }

  async function measureLine(line) {
    if (line.length < 2) return [];
    const lengths = line.slice(1).map((corner, i) => groundDistance(line[i], corner)), total = sum(lengths);
    const profiles = new Map(views.map((view) => [view, []]));
    for (const [view, profile] of profiles) for (const [i, length] of lengths.entries()) {
      const steps = Math.ceil((PROFILE_PLACES * length) / total), start = sum(lengths.slice(0, i));
      for (const step of range(steps + 1)) {
        const found = await view.cellAt(between(line[i], line[i + 1], step / steps));
        profile.push({ height: NaN, gap: 0, ...found, along: start + (length * step) / steps });
      }
    }
    const places = [...profiles.values()].flat(), heights = places.map(({ height }) => height).filter(Number.isFinite);
    const rows = [["Horizontal length", Units.length(total)]], low = least(heights), high = most(heights);
    if (!heights.length) return rows;
    for (const [{ flight }, profile] of profiles) {
      const ends = [profile[0], profile.at(-1)], rise = ends[1].height - ends[0].height, when = site.later ? `, ${flight.name}` : "";
      if (!Number.isFinite(rise)) continue;
      const sigma = site.has_sigmas ? ` The rise has a sigma of ${Units.length(Math.hypot(ends[0].own, ends[1].own))}.` : "";
      if (ends.some(({ gap }) => gap > 0)) rows.push(["Caution", `An end is filled, not measured${when}.${sigma}`]);
      rows.push([`Rise${when}`, Units.length(rise)]);
      if (line.length === 2 && !site.later) rows.push(["Slope length", Units.length(Math.hypot(total, rise))]);
    }
    const notes = [site.later && `Blue: ${site.name}. Orange: ${site.later.name}.`, places.some(({ gap }) => gap > 0) && "Dashed heights are filled, not measured."];
    const picture = Panel.drawProfiles([...profiles.values()], total, low, high);
    return [...rows, ["Profile", `from ${Units.length(low)} to ${Units.length(high)}`], picture, create("small", notes.filter(Boolean).join(" "))];
  }

  async function measureOutline({ rings, base }) {
    const rows = [], size = ["Area", Units.area(area(rings) * metres[0] * metres[1])];
    if (base === null) return [create("p", "Type the height of the base."), size];
    let isMeasured = false;
    rows.push(...await ofEach(async ({ flight, own, lift }) => {
      if (flight.no_volumes) return [create("p", flight.no_volumes)];
      const [moved, ...others] = [rings, ...Outlines.list().map((one) => one.rings).filter((one) => one !== rings)].map((one) => one.map((ring) => ring.map(own)));
      const level = Number.isFinite(base) ? base + lift(middle(rings[0])) / metres[2] : base;
      const { values, sigmas, warnings, problem } = await measureVolume(flight, moved, level, others);
      if (problem) return [create("p", problem)];
      isMeasured = true;
      return [...warnings.map((text) => ["Caution", text]), ...["Net", "Cut", "Fill"].map((name, k) => [name, Units.volume(values[k], sigmas[k])])];
    }));
    const note = `Cut lies above the base, and fill below it. ${site.has_sigmas ? "± is one sigma." : "Do not rely on these volumes."}`;
    return [...rows, size, ...(isMeasured ? [create("small", note)] : [])];
  }

  async function findPhotos(place) {
    const found = await views[0].cellAt(place);
    const seeing = found ? await Photos.find(place, found.height) : [];
    // The user may have gone on meanwhile.
    if (tool !== "photos" || corners[0] !== place) return [];
    Photos.show(seeing);
    map.invalidateSize({ pan: false }).panInside(swap(place), { padding: [40, 40], animate: false });
    if (!found) return [create("p", "The height is unknown here, so the place cannot be found in a photo.")];
    const note = found.gap > 0 ? [create("small", "The height is filled here, not measured, so the mark may be off.")] : [];
    return [["Photos", seeing.length ? `${seeing.length}` : "none sees this place"], ...note];
  }

  // Shows all but the fields, in which the user may be typing.
  function measure() {
    const now = [...corners], shown = findShown();
    draw();
    showControls();
    say(HINTS[tool]);
    if (tool === "point" && now.length) show(() => measurePoint(now[0]));
    else if (tool === "photos" && now.length) show(() => findPhotos(now[0]));
    else if (tool === "line") show(() => measureLine(now));
    else show(async () => (shown ? measureOutline(shown) : []));
  }

  function update() {
    showFields();
    measure();
  }

  function choose(name) {
    [tool, corners, isFinished] = [name, [], false];
    for (const button of document.querySelectorAll("[data-tool]")) press(button.id, button.id === name || (button.id === "outline" && drawsOutlines()));
    showModel(false);
    Photos.show([]);
    update();
  }

  function finish() {
    if (tool === "line") {
      isFinished = true;
      return update();
    }
    const around = tool === "hole" ? Outlines.chosen().rings : [];
    if (corners.length < 3 || !signedArea(corners)) return say("An outline needs three corners that are not on one line.", true);
    if (crosses([...around, corners])) return say("The edges cross. Press Undo, and go round in one direction.", true);
    if (tool !== "hole") Outlines.add(corners);
    else if (contains(around, corners[0]) && !around.some((ring) => contains([corners], ring[0]))) Outlines.edit({ rings: [...around, corners] });
    else return say("A hole must lie inside its outline, and apart from other holes.", true);
    choose("outline");
  }

  function undo() {
    if (corners.length) {
      [corners, isFinished] = [corners.slice(0, -1), false];
      return update();
    }
    Outlines.undo();
    choose("outline");
  }

  function save() {
    const untyped = Outlines.list().find(({ base }) => base === null);
    if (!untyped) {
      Outlines.save();
      return say("Look for outlines.geojson among your downloads.");
    }
    Outlines.choose(untyped);
    choose("outline");
    say(`Nothing was saved: ${untyped.name} lacks the height of its base.`, true);
  }

  function onClick(view, { latlng, containerPoint }) {
    const place = [latlng.lng, latlng.lat], byFinger = matchMedia("(pointer: coarse)").matches;
    const isNear = (corner, px) => view.map.latLngToContainerPoint(swap(corner)).distanceTo(containerPoint) < (byFinger ? 2 * px : px);
    // A double click ends a shape, and so does a click on the first corner of an outline.
    if (isDrawing() && (isNear(corners.at(-1), 6) || (tool !== "line" && corners.length > 2 && isNear(corners[0], 10)))) return finish();
    const clicked = tool === "outline" && !corners.length && Outlines.findAt(place);
    if (clicked) Outlines.choose(clicked);
    else [corners, isFinished] = [[...(isDrawing() ? corners : []), place], false];
    update();
  }

  function readBase() {
    const level = (byId("level").valueAsNumber * Units.lengthM()) / metres[2];
    if (byId("base").value !== "height") return byId("base").value;
    return Number.isFinite(level) ? Number(level.toFixed(4)) : null;
  }

  for (const view of views) view.map.on("click", (event) => onClick(view, event));
  for (const button of document.querySelectorAll("[data-tool]")) button.onclick = () => choose(button.id);
  addEventListener("keydown", ({ key }) => { if (key === "Escape" && !showsCloud()) choose(drawsOutlines() ? "outline" : tool); });
  byId("finish").onclick = finish;
  byId("undo").onclick = undo;
  byId("save").onclick = save;
  // The second click of a double click would delete the next outline.
  byId("delete").onclick = ({ detail }) => { if (detail < 2) { Outlines.remove(); update(); } };
  byId("outlines").onchange = () => { Outlines.choose(Outlines.list()[byId("outlines").selectedIndex]); update(); };
  byId("name").oninput = () => { Outlines.edit({ name: byId("name").value }, "name"); draw(); showControls(); };
  byId("base").onchange = () => { Outlines.edit({ base: readBase() }); update(); };
  byId("level").oninput = () => { Outlines.edit({ base: readBase() }, "level"); measure(); };
  for (const view of views) new ResizeObserver(() => view.map.invalidateSize({ pan: views.length > 1 })).observe(view.map.getContainer());

  function showUnits() {
    byId("height-base").textContent = `Base: a height (${Units.symbol()})`;
    showScale();
    showLayer();
  }
  Units.onChange(() => {
    showUnits();
    if (showsCloud()) cloud.then((opened) => opened.update()).catch(complain);
    else if (tool !== "photos") update();
  });
  showUnits();
  choose("point");
  map.fire("fit");
})();
