// The points in 3D: their colours, the values of a point, and the distance between two.
"use strict";

async function openCloud(element, map) {
  const { cloud, metres_per_unit: metres } = site, { range, clip, median } = Geometry;
  const HINT = "Drag to turn. Drag with Shift or two fingers to move. Click a point for its values, and another for their distance.";
  const NO_VALUE = [84, 89, 95];
  const select = document.getElementById("colours"), octree = await openOctree(cloud);
  const colouring = () => cloud.colourings[select.selectedIndex];
  const classes = cloud.colourings.find(({ key }) => key === "class")?.classes;
  const toMetres = (steps) => steps / cloud.steps_per_m;
  const note = (text) => Object.assign(document.createElement("small"), { textContent: text });

  // A function from values to the colours of a legend.
  function followLegend({ limits, stops, is_logarithmic: isLogarithmic }) {
    const scale = isLogarithmic ? Math.log : (value) => value, low = scale(limits[0]), high = scale(limits.at(-1));
    const colours = range(256).map((level) => {
      const at = (level / 255) * (stops.length - 1), [before, after] = [stops[Math.floor(at)], stops[Math.ceil(at)]];
      return before.map((one, k) => Math.round(one + (at % 1) * (after[k] - one)));
    });
    return (value) => colours[Math.round(255 * clip((scale(value) - low) / (high - low), 0, 1))];
  }

  // Each gives a function from the row of a point to its colour.
  const PAINTERS = {
    photo: ({ red, green, blue }) => (row) => [red[row], green[row], blue[row]],
    height({ positions }, { legend }) {
      const colourOf = followLegend(legend);
      return (row) => colourOf(cloud.origin[2] + positions[3 * row + 2] / metres[2]);
    },
    class(points) {
      const colours = new Map(classes.map(({ code, colour }) => [code, [1, 3, 5].map((at) => parseInt(colour.slice(at, at + 2), 16))]));
      return (row) => colours.get(points.class[row]);
    },
    sigma(points, { legend }) {
      const colourOf = followLegend(legend);
      return (row) => colourOf(toMetres(points.sigma_local[row]));
    },
    distance(points, { legend }) {
      const colourOf = followLegend(legend);
      return (row) => (points.has_distance[row] ? colourOf(toMetres(points.distance[row])) : NO_VALUE);
    },
  };

  function paint(points, count) {
    const colourOf = PAINTERS[colouring().key](points, colouring()), colours = new Uint8Array(4 * count).fill(255);
    for (let row = 0; row < count; row++) {
      const colour = colourOf(row);
      for (let k = 0; k < 3; k++) colours[4 * row + k] = colour[k];
    }
    return colours;
  }

  function describePoint(point) {
    const length = (valueM) => Units.length(valueM, 3), decimals = Math.round(-Math.log10(cloud.step));
    const rows = [
      ["x, y", `${point.xyz.slice(0, 2).map((one) => one.toFixed(decimals)).join(", ")} ${site.units[0]}`],
      ["Height", length(point.xyz[2] * metres[2])],
    ];
    if (site.has_sigmas) {
      rows.push(["Sigma x, y, z", [point.sigma_x, point.sigma_y, point.sigma_z].map(toMetres).map(length).join(", ")]);
      if (point.sigma_shape) rows.push(["Vertical sigma of the shape", length(toMetres(point.sigma_shape))]);
      rows.push(["Its own vertical sigma", length(toMetres(point.sigma_local))]);
    }
    rows.push(["Quality", `${point.quality} (1 is best, 4 uncertain)`]);
    if (classes) rows.push(["Class", `${classes.find(({ code }) => code === point.class).label} (ASPRS ${point.class})`]);
    if ("distance" in point) rows.push(["Above the LiDAR", point.has_distance ? Units.length(toMetres(point.distance)) : "not compared here"]);
    return rows;
  }

  function describeDistance(ends) {
    const lengths = Offsets.measure(ends, site);
    const rows = lengths.map(({ name, valueM, sigmaM }) => [name, sigmaM === null ? Units.length(valueM) : Units.lengthWithSigma(valueM, sigmaM)]);
    return lengths[0].sigmaM === null ? rows : [...rows, note("± is one sigma. What both points share cancels.")];
  }

  function showLegend() {
    const { legend, classes: named, caption } = colouring();
    Panel.showLegend([colouring()]);
    if (!legend && !named) document.getElementById("legend").append(note(caption));
  }

  // One or two points, as promises.
  let chosen = [];
  function update() {
    const now = chosen;
    showLegend();
    Panel.say(now.length ? "" : HINT);
    Panel.show(async () => {
      const points = await Promise.all(now);
      if (now === chosen) view.mark(points.map((point) => point.position));
      if (!points.length) return [note(`${Units.format(cloud.count, 0)} ${cloud.is_dense ? "dense" : "sparse"} points.`)];
      if (points.length === 1) return [...describePoint(points[0]), note("Click another point for their distance.")];
      return [...describeDistance(points), Object.assign(document.createElement("h4"), { textContent: "Second point" }), ...describePoint(points[1])];
    });
  }

  function onPick(found) {
    chosen = found ? [...(chosen.length === 1 ? chosen : []), octree.readPoint(found)] : [];
    update();
  }

  await octree.load(octree.root);
  const view = openCloudView(element, octree, { spacingM: cloud.spacing * metres[0], paint, onPick, onError: Panel.complain });
  select.onchange = () => { view.repaint(); showLegend(); };

  // Shows what the map shows, from the south.
  function followMap() {
    const { lng, lat } = map.getCenter(), place = [lng, lat].map((one, k) => (one - cloud.origin[k]) * metres[k]);
    const pixelM = site.pyramid.cell * 2 ** -map.getZoom() * metres[0], { positions } = octree.root.points;
    const away = (row) => Geometry.distance(place, positions.subarray(3 * row));
    const nearest = Geometry.sortedBy(range(octree.root.count), away).slice(0, 25);
    const target = [...place, median(nearest.map((row) => positions[3 * row + 2]))];
    view.lookAt({ target, zoom: -Math.log2(pixelM), rotationX: 50, rotationOrbit: 0 });
  }

  return { ...view, update, followMap };
}
