// Lines over the map: the contours with their labels, and the user's overlays. Their names reach the page as text.
"use strict";

function addLines(map) {
  const { between, distance, distanceToEdge } = Geometry;
  // On the screen: between any two labels, and between those of one height.
  const APART_PX = 55, SAME_APART_PX = 220;
  // Half the length of a label, and how near a click finds an overlay.
  const STEP_PX = 20, NEAR_PX = 10;
  const swap = ([x, y]) => [y, x];
  const asText = (text) => Object.assign(document.createElement("span"), { textContent: text });
  const isOn = (button) => button?.getAttribute("aria-pressed") === "true";
  const contourButton = document.getElementById("contours");
  const overlayButton = document.getElementById("overlays");
  map.createPane("lines").style.zIndex = 300;
  map.createPane("labels").style.zIndex = 310;
  // Only the uppermost canvas would hear the mouse, so all lines share one.
  const renderer = L.canvas({ pane: "lines", tolerance: 3 });
  const contours = L.layerGroup().addTo(map);
  const labels = L.layerGroup().addTo(map);

  // Places on the screen at even steps along a line, with its direction there, starting from its middle.
  function listLabelPlaces(line) {
    const points = line.getLatLngs().map((corner) => map.latLngToContainerPoint(corner)).map(({ x, y }) => [x, y]);
    const steps = [];
    let along = 0;
    for (const [i, end] of points.slice(1).entries()) {
      const length = distance(points[i], end);
      for (; along < length; along += STEP_PX) steps.push(between(points[i], end, along / length));
      along -= length;
    }
    const places = steps.slice(1, -1).map((at, i) => {
      const [before, after] = [steps[i], steps[i + 2]];
      return { at, slope: Math.atan((after[1] - before[1]) / (after[0] - before[0])) };
    });
    const half = places.length >> 1;
    return [...places.slice(half), ...places.slice(0, half)];
  }

  function labelContours() {
    labels.clearLayers();
    const view = map.getBounds();
    const size = map.getSize();
    const isInView = ([x, y]) => Math.min(x, y, size.x - x, size.y - y) > STEP_PX;
    const taken = [];
    const inView = contours.getLayers().filter((line) => view.intersects(line.getBounds()));
    for (const line of inView.sort((a, b) => b.options.isIndex - a.options.isIndex)) {
      const { text } = line.options;
      for (const { at, slope } of listLabelPlaces(line)) {
        const isTaken = (other) => distance(at, other.at) < (other.text === text ? SAME_APART_PX : APART_PX);
        if (!isInView(at) || taken.some(isTaken)) continue;
        taken.push({ at, text });
        const html = asText(text);
        html.style.rotate = `${slope}rad`;
        const icon = L.divIcon({ html, className: "contour-label", iconSize: [0, 0] });
        L.marker(map.containerPointToLatLng(at), { icon, pane: "labels", interactive: false, keyboard: false }).addTo(labels);
      }
    }
  }

  const chooseContours = () => [site.contours, site.other_contours].find((one) => one?.in_feet === Units.inFeet()) ?? site.contours;

  async function showContours() {
    const chosen = chooseContours();
    const legend = document.getElementById("contour-legend");
    legend.textContent = `Contours of the ground, every ${chosen.interval}. Dashed where it was not seen.`;
    legend.hidden = !isOn(contourButton);
    const lines = isOn(contourButton) ? await Data.loadJson(chosen.name) : [];
    if (chosen !== chooseContours()) return;
    contours.clearLayers();
    for (const [text, isIndex, isFilled, corners] of isOn(contourButton) ? lines : []) {
      const style = { color: "#ff9d2e", weight: isIndex ? 2.5 : 1.2, dashArray: isFilled ? "4 6" : null, lineCap: "butt" };
      L.polyline(corners.map(swap), { renderer, ...style, text, isIndex }).bindTooltip(() => asText(text), { sticky: true }).addTo(contours);
    }
    labelContours();
  }

  const tryContours = () => showContours().catch(Panel.complain);

  const shapes = site.overlays.flatMap(({ name: file, colour, shapes: named }) =>
    named.map(([name, parts]) => ({ name: name || file, color: `rgb(${colour})`, parts })));
  const overlays = L.layerGroup(shapes.flatMap(({ name, color, parts }) => {
    const lines = parts.filter((part) => part.length > 1).map((part) => part.map(swap));
    const dots = parts.filter((part) => part.length === 1).map(([at]) =>
      L.circleMarker(swap(at), { renderer, radius: 5, color: "#000", weight: 1, fillColor: color, fillOpacity: 1 }));
    const drawn = [...(lines.length ? [L.polyline(lines, { renderer, color, weight: 2 })] : []), ...dots];
    return drawn.map((one) => one.bindTooltip(() => asText(name), { sticky: true }));
  }));

  function showOverlays() {
    if (isOn(overlayButton)) overlays.addTo(map); else overlays.remove();
  }

  // The names of the overlays' shapes that are shown near a place.
  function nameOverlaysAt(place) {
    if (!isOn(overlayButton)) return [];
    const reach = NEAR_PX * site.pyramid.cell / 2 ** map.getZoom();
    const isNear = (part) => part.some((corner, i) => distanceToEdge([part[i - 1] ?? corner, corner], place) < reach);
    return shapes.filter(({ parts }) => parts.some(isNear)).map(({ name }) => name);
  }

  for (const [button, show] of [[contourButton, tryContours], [overlayButton, showOverlays]]) {
    if (!button) continue;
    button.onclick = () => {
      button.setAttribute("aria-pressed", !isOn(button));
      show();
    };
    show();
  }
  if (contourButton) Units.onChange(tryContours);
  map.on("moveend", labelContours);
  return { nameOverlaysAt };
}
