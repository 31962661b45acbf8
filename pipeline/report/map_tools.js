// The tools on the report's map: height, distance with profile, and outlines. map_layers.py writes their data.
const addMapTools = (plot, dressed) => {
  const element = (id) => document.getElementById(id);
  const site = JSON.parse(element("tool-data").textContent);
  const [EAST_M, NORTH_M, UP_M] = site.metres_per_unit;
  const UNIT = site.length_unit;
  const CLICK_PX = 4;
  const SNAP_PX = 8;
  const PROFILE_STEPS = 400;
  const COLOUR = "#ffd400";

  const decode = (text) => text && new Float32Array(Uint8Array.from(atob(text), (c) => c.charCodeAt(0)).buffer);
  const heights = decode(site.heights);
  const sigmas = decode(site.sigmas_m);

  let tool = "height";
  let corners = [];
  let outlines = [];
  let drawn = 0;

  // Geometry. A place is [x, y] in the CRS of the map; lengths are metres on the ground.

  const read = ([x, y]) => {
    const row = Math.floor((site.north - y) / site.cell);
    const column = Math.floor((x - site.west) / site.cell);
    const cell = row >= 0 && row < site.rows && column >= 0 && column < site.columns ? row * site.columns + column : -1;
    if (!Number.isFinite(heights[cell])) return null;
    return { z: heights[cell], sigma: sigmas && Math.sqrt(Math.max(sigmas[cell] ** 2 - site.shared_m ** 2, 0)) / UP_M };
  };
  const distance = (a, b) => Math.hypot((b[0] - a[0]) * EAST_M, (b[1] - a[1]) * NORTH_M);
  const legs = (line) => line.slice(1).map((end, k) => [line[k], end]);
  const length = (line) => legs(line).reduce((sum, leg) => sum + distance(...leg), 0);
  const closed = (ring) => [...ring, ring[0]];
  const turn = (a, b, c) => (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0]);
  const signedArea = (ring) => legs(ring).reduce((sum, leg) => sum + turn(ring[0], ...leg), 0) * EAST_M * NORTH_M / 2;
  const crosses = ([a, b], [c, d]) => turn(a, b, c) * turn(a, b, d) < 0 && turn(c, d, a) * turn(c, d, b) < 0;
  const crossesItself = (ring) => legs(closed(ring)).some((one, _, all) => all.some((other) => crosses(one, other)));

  const profile = (line) => {
    const step = Math.max(length(line) / PROFILE_STEPS, site.cell * EAST_M);
    let start = 0;
    return legs(line).flatMap(([a, b]) => {
      const long = distance(a, b);
      const count = Math.ceil(long / step);
      const samples = Array.from({ length: count + 1 }, (_, k) => ({
        along: start + long * k / count, ...read(a.map((from, axis) => from + (b[axis] - from) * k / count)),
      }));
      start += long;
      return samples;
    });
  };

  // What the reader sees.

  const number = (value, digits = 2) =>
    value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  const describeHeight = (found) => {
    if (!found) return "not measured here";
    const sigma = sigmas ? ` ± ${number(Math.max(found.sigma, 0.01))}` : "";
    return `${number(found.z)}${sigma} ${site.height_unit}`;
  };
  const describePlace = (place) => `east ${number(place[0])}, north ${number(place[1])} ${site.level_unit}`;
  const create = (tag, properties, ...children) => {
    const made = Object.assign(document.createElement(tag), properties);
    made.append(...children);
    return made;
  };
  const say = (text) => { element("tool-message").textContent = text; };

  const results = () => {
    const [first, last] = [corners[0], corners.at(-1)];
    if (tool === "height" && first) {
      const shared = sigmas && { "Whole map": `± ${number(site.shared_m / UP_M)} ${site.height_unit} more` };
      return { Height: describeHeight(read(first)), ...shared, Place: describePlace(first) };
    }
    if (tool !== "distance" || corners.length < 2) return {};
    const found = { "Horizontal distance": `${number(length(corners))} ${UNIT}` };
    if (!read(first) || !read(last)) return { ...found, "Height difference": "not measured" };
    const rise = (read(last).z - read(first).z) * UP_M;
    found["Height difference"] = `${rise > 0 ? "+" : ""}${number(rise)} ${UNIT}`;
    if (corners.length === 2) found["Slope distance"] = `${number(Math.hypot(length(corners), rise))} ${UNIT}`;
    return found;
  };

  const drawProfile = () => {
    const chart = element("profile");
    chart.hidden = tool !== "distance" || corners.length < 2;
    if (chart.hidden) return;
    const samples = profile(corners);
    const line = (sigmasOff, look) => ({
      x: samples.map((one) => one.along), y: samples.map((one) => one.z + sigmasOff * one.sigma), mode: "lines", ...look,
    });
    const edge = { line: { color: "#8ab4e0", width: 1 }, hoverinfo: "skip" };
    const hovertemplate = `at %{x:.1f} ${UNIT}: %{y:.2f} ${site.height_unit}<extra></extra>`;
    const traces = [
      ...(sigmas ? [line(-1, edge), line(1, edge)] : []), line(0, { line: { color: "#2f7fd1" }, hovertemplate }),
    ];
    Plotly.react(chart, traces, dressed({
      showlegend: false, margin: { l: 48, r: 8, t: 8, b: 36 },
      xaxis: { title: { text: `distance (${UNIT})`, standoff: 4 }, range: [0, length(corners)], zeroline: false },
      yaxis: { title: { text: `height (${site.height_unit})`, standoff: 4 }, zeroline: false },
    }), { responsive: true, displayModeBar: false });
  };

  const look = { type: "scatter", x: [], y: [], hoverinfo: "skip", showlegend: false, line: { color: COLOUR, width: 2 } };
  const FIRST_TRACE = plot.data.length;
  Plotly.addTraces(plot, [
    { ...look, mode: "lines", fill: "toself", fillcolor: `${COLOUR}33` },
    { ...look, mode: "text", textfont: { color: "#fff", size: 13, shadow: "0 0 3px #000, 0 0 3px #000" } },
    { ...look, mode: "lines+markers", marker: { size: 8, color: COLOUR, line: { color: "#000", width: 1 } } },
  ]);

  const drawOnMap = () => {
    const middle = (ring) => [0, 1].map((axis) => ring.reduce((sum, one) => sum + one[axis], 0) / ring.length);
    const places = [
      outlines.flatMap(({ ring }) => [...closed(ring), [null, null]]), outlines.map(({ ring }) => middle(ring)), corners,
    ];
    // Plotly reads tags in texts.
    const names = outlines.map(({ name }) => name.replaceAll("&", "&amp;").replaceAll("<", "&lt;"));
    const [x, y] = [0, 1].map((axis) => places.map((some) => some.map((one) => one[axis])));
    Plotly.restyle(plot, { x, y, text: [[], names, []] }, places.map((_, k) => FIRST_TRACE + k));
  };

  const outlineRow = (outline) => create(
    "li", {},
    create("input", {
      value: outline.name, ariaLabel: "Name of the outline",
      oninput: (event) => { outline.name = event.target.value; }, onchange: drawOnMap,
    }),
    create("span", {}, `${number(Math.abs(signedArea(outline.ring)), 1)} ${UNIT}²`),
    create("button", { onclick: () => { outlines = outlines.filter((one) => one !== outline); show(); } }, "Delete"),
  );

  const show = () => {
    for (const one of document.querySelectorAll("[data-tool]")) one.ariaPressed = one.dataset.tool === tool;
    for (const one of document.querySelectorAll("[data-for]")) one.hidden = !one.dataset.for.includes(tool);
    element("tool-results").replaceChildren(...Object.entries(results()).map(
      ([name, value]) => create("div", {}, create("dt", {}, name), create("dd", {}, value)),
    ));
    element("outlines").replaceChildren(...outlines.map(outlineRow));
    element("undo").disabled = element("clear").disabled = !corners.length;
    element("close").disabled = corners.length < 3;
    element("save").disabled = !outlines.length && corners.length < 3;
    say("");
    drawOnMap();
    drawProfile();
  };

  // What the reader does.

  const closeOutline = () => {
    if (corners.length < 3 || crossesItself(corners) || !signedArea(corners)) {
      say("An outline needs three corners, and must not cross itself. Undo the last corners.");
      return false;
    }
    // GeoJSON's rings run anticlockwise.
    outlines.push({ name: `Area ${++drawn}`, ring: signedArea(corners) > 0 ? corners : corners.reverse() });
    corners = [];
    show();
    return true;
  };

  const save = () => {
    if (corners.length && !closeOutline()) return;
    const features = outlines.map(({ name, ring }) => ({
      type: "Feature", properties: { name }, geometry: { type: "Polygon", coordinates: [closed(ring)] },
    }));
    const text = JSON.stringify({ type: "FeatureCollection", crs: { type: "name", properties: { name: site.crs } }, features });
    const href = URL.createObjectURL(new Blob([text], { type: "application/geo+json" }));
    create("a", { href, download: "outlines.geojson" }).click();
    say("Look for outlines.geojson among your downloads.");
  };

  const placeOf = (event) => {
    const box = plot.querySelector(".nsewdrag").getBoundingClientRect();
    const shares = [(event.clientX - box.left) / box.width, (box.bottom - event.clientY) / box.height];
    const ranges = [plot.layout.xaxis.range, plot.layout.yaxis.range];
    return ranges.map(([low, high], axis) => Number((low + shares[axis] * (high - low)).toFixed(3)));
  };

  const addCorner = (event) => {
    const place = placeOf(event);
    const reach = distance(place, placeOf({ clientX: event.clientX + SNAP_PX, clientY: event.clientY }));
    const isAt = (corner) => corner && distance(corner, place) < reach;
    // So a double click ends an outline, too.
    if (tool === "outline" && corners.length > 2 && (isAt(corners[0]) || isAt(corners.at(-1)))) {
      closeOutline();
    } else if (tool === "height" || !isAt(corners.at(-1))) {
      corners = tool === "height" ? [place] : [...corners, place];
      show();
    }
  };

  // While a button is down, plotly covers the page. A click is a press that did not move the map.
  const isOnMap = (event) => event.target.classList.contains("nsewdrag");
  plot.addEventListener("pointerdown", (down) => {
    if (down.button || !isOnMap(down)) return;
    addEventListener("pointerup", (up) => {
      if (Math.hypot(up.clientX - down.clientX, up.clientY - down.clientY) < CLICK_PX) setTimeout(addCorner, 0, down);
    }, { once: true, capture: true });
  }, true);
  plot.addEventListener("pointermove", (event) => {
    const place = isOnMap(event) && placeOf(event);
    element("pointer").textContent = place ? `${describePlace(place)} · height ${describeHeight(read(place))}` : "";
  });

  for (const one of document.querySelectorAll("[data-tool]")) {
    one.onclick = () => { tool = one.dataset.tool; corners = []; show(); };
  }
  element("undo").onclick = () => { corners = corners.slice(0, -1); show(); };
  element("clear").onclick = () => { corners = []; show(); };
  element("close").onclick = closeOutline;
  element("save").onclick = save;
  element("tools").hidden = false;
  show();
  return drawProfile;
};
