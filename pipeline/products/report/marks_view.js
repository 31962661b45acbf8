// Draws the state, and changes it by mouse and keys. Names from files only ever become `textContent`.

const COLOURS = { mark: "#ff2fb8", proposal: "#ffa51f", prediction: "#35d6ff" };
const CLOSE_PX = 60;  // Pixels of a photo across a tile, once the point is known
const FIRST_MARK_SHARE = 0.12;  // Of a whole photo across a tile, while the map only guesses the depth of a mark
const GRIP_PX = 24;  // On the screen: a drag that starts this near a mark moves it
const DOUBLE_MS = 500, DOUBLE_PX = 16;  // Between the two clicks or taps that set a mark
const STORAGE = "epitransfer marks " + data.key;
const byId = id => document.getElementById(id);

const earlier = [];
let fits, tiles = [], point = 0, active = 0, spanPx = CLOSE_PX, showsSigns = true, savedText = formatList();
let grip = null, lastClick = null;  // What the pointer holds, and where it was last released
let knownWork = null;  // As this tab has last read or written it
let opened = null, browsed = 0;  // In an album: the photo that is shown alone, and the last such one

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  made.className = className;
  made.append(...children);
  return made;
}

// The end of a name tells the photos apart, so its start is cut.
const nameOf = view => element("span", "name photo", element("bdi", "", view.image));

function tell(text) {
  byId("message").textContent = text;
  byId("message").hidden = !text;
}

function remember() {
  try {
    // Another tab may have stored newer work, so only a change is written.
    const work = JSON.stringify({ state, savedText });
    if (work !== knownWork) localStorage.setItem(STORAGE, work);
    knownWork = work;
    localStorage.setItem(STORAGE + " point", point);
  } catch {
    window.onbeforeunload = () => formatList() !== savedText || null;
    tell("This browser keeps nothing after a reload. Save your marks before you leave.");
  }
}

// Takes the stored work, and says whether it differs from that of this tab.
function recall() {
  const before = knownWork;
  try {
    ({ state, savedText } = JSON.parse(localStorage.getItem(STORAGE)) ?? { state, savedText });
    knownWork = JSON.stringify({ state, savedText });
  } catch {
    // `remember` says that there is no storage.
  }
  return knownWork !== before;
}

function followOtherTab() {
  if (!recall()) return;
  // An undo would take the work of that tab back too.
  earlier.length = 0;
  fits = solve();
  update();
}

function change(edit) {
  grip = null;
  earlier.push(JSON.stringify(state));
  const before = fits[point].count;
  edit();
  tell("");
  fits = solve();
  // A first mark says which other photos show the point, and a second one where exactly.
  const isCleared = !state.marks[point].some(Boolean) && opened === null;
  if (album && (isCleared || (fits[point].count > before && before < 2))) return show(point);
  if (!before && fits[point].count) frame();
  // A crop with a mark stays where it is, so that the mark can be corrected.
  for (const tile of tiles) if (!counts(state.marks[point][tile.v])) aim(tile);
  update();
}

function undo() {
  if (!earlier.length) return;
  const before = state;
  state = JSON.parse(earlier.pop());
  fits = solve();
  const differs = p => JSON.stringify(before.marks[p]) !== JSON.stringify(state.marks[p]);
  const first = data.points.findIndex((_, p) => differs(p));
  show(first < 0 || differs(point) ? point : first);
}

function verdictOn(p) {
  const fit = fits[p];
  if (!fit.agree || fit.offSigmas > data.mostSigmas) return "serious";
  if (fit.count > 1) return "good";
  return fit.count || state.marks[p].some(Boolean) ? "caution" : "soft";
}

function formatLength(metres) {
  return Math.abs(metres) < 1 ? `${Math.round(100 * metres)} cm` : `${metres.toFixed(1)} m`;
}

function show(p, photo = null) {
  grip = null;
  point = (p + data.points.length) % data.points.length;
  const views = data.points[point].views, best = album ? bestPhotos(point, fits[point].place) : [...views.keys()];
  opened = photo ?? (album && !best.length ? browsed : null);
  browsed = opened ?? browsed;
  tiles = (opened === null ? best : [opened]).map(v => makeTile(views[v], v));
  active = tiles[0]?.v;
  byId("views").replaceChildren(...tiles.map(tile => tile.figure));
  arrange();
  frame();
  update();
  byId("points").children[point].scrollIntoView({ block: "nearest" });
  byId("strip").children[active]?.scrollIntoView({ block: "nearest", inline: "nearest" });
}

// The number of columns that gives the largest squares.
function arrange() {
  const { clientWidth, clientHeight } = byId("views");
  const side = columns => Math.min(clientWidth / columns, clientHeight / Math.ceil(tiles.length / columns) - 38);
  byId("views").style.gridTemplateColumns = `repeat(${opened === null ? [2, 3, 4, 5, 6].reduce((a, b) => side(b) > side(a) ? b : a) : 1}, 1fr)`;
}

// Zooms to what is known of the point.
function frame() {
  const fit = fits[point], marks = state.marks[point];
  if (opened !== null) {
    const { view, canvas } = tiles[0], [width, height] = view.box.slice(2), sides = [canvas.clientWidth, canvas.clientHeight];
    spanPx = Math.min(...sides) * Math.max(width / sides[0], height / sides[1]);
    tiles[0].middle = [width / 2, height / 2];
    return;
  }
  if (album) {
    const fromSigmas = tiles.map(({ view, place }) => place && fit.sigmas ? 5 * fit.sigmas[0] * Math.hypot(...slopes(view, place)[0]) : 0);
    const width = tiles[0].view.box[2], unmarked = marks.some(Boolean) ? 0 : Math.min(Math.max(...fromSigmas), width);
    spanPx = Math.max(CLOSE_PX, fit.count > 1 ? 0 : FIRST_MARK_SHARE * width, fit.count ? 0 : unmarked);
    return tiles.forEach(aim);
  }
  const gaps = tiles.flatMap(({ view, v }) => marks[v] ? [distance(marks[v].pixel, project(view, fit.place))] : []);
  const spans = tiles.map(({ view }) => Math.min(5 * fit.sigmas[0] * Math.hypot(...slopes(view, fit.place)[0]), view.box[2]));
  // A proposal is shown together with the prediction.
  spanPx = fit.count ? CLOSE_PX : Math.max(CLOSE_PX, gaps.length ? 2.5 * Math.max(...gaps) : Math.min(...spans) + CLOSE_PX);
  tiles.forEach(aim);
}

function aim(tile) {
  const mark = state.marks[point][tile.v], [left, top, width, height] = tile.view.box;
  if (opened !== null || (album && !mark && !shows(tile.view, fits[point].place))) return;
  const [u, v] = mark && (album || counts(mark) || !fits[point].count) ? mark.pixel : project(tile.view, fits[point].place);
  tile.middle = [Math.min(Math.max(u, left), left + width), Math.min(Math.max(v, top), top + height)];
}

// From pixels of the photo to those of the screen: with north up, or upright if the photo is oblique.
function placement(tile) {
  const { clientWidth, clientHeight } = tile.canvas, isOblique = tile.view.axes[2][2] > -0.85;
  // A whole photo stays as it was taken.
  const place = album ? opened === null && tile.place : data.points[point].place;
  const [u, v] = place ? slopes(tile.view, place)[isOblique ? 2 : 1] : [0, -1];
  return new DOMMatrix().translate(clientWidth / 2, clientHeight / 2).scale(Math.min(clientWidth, clientHeight) / spanPx)
    .rotate(-90 - Math.atan2(v, u) * 180 / Math.PI).translate(-tile.middle[0], -tile.middle[1]);
}

function pixelAt(tile, event) {
  const { left, top } = tile.canvas.getBoundingClientRect();
  const { x, y } = placement(tile).inverse().transformPoint({ x: event.clientX - left, y: event.clientY - top });
  return [x, y];
}

function makeTile(view, v) {
  const canvas = element("canvas", ""), status = element("span", ""), picture = new Image();
  const figure = element("figure", "", canvas, element("figcaption", "", nameOf(view), status));
  const tile = { view, v, canvas, status, picture, figure, place: shows(view, fits[point].place) && fits[point].place };
  picture.onload = () => tiles.includes(tile) && draw(tile);
  picture.src = album ? view.files[1] : "data:image/jpeg;base64," + view.jpeg;
  figure.onpointerdown = () => {
    active = v;
    update();
  };
  canvas.onpointerdown = event => event.button || takeHold(tile, event);
  canvas.onpointermove = drag;
  canvas.onpointerup = release;
  canvas.onpointercancel = letGo;
  canvas.onwheel = event => {
    event.preventDefault();
    const before = pixelAt(tile, event);
    zoom(Math.exp(Math.sign(event.deltaY) * Math.min(Math.abs(event.deltaY) * (event.deltaMode ? 0.08 : 0.004), 0.25)));
    tile.middle = plus(tile.middle, minus(before, pixelAt(tile, event)));
    draw(tile);
  };
  return tile;
}

function takeHold(tile, event) {
  const pixel = pixelAt(tile, event), mark = state.marks[point][tile.v], { a, b } = placement(tile);
  const isOnMark = mark && showsSigns && distance(pixel, mark.pixel) * Math.hypot(a, b) < GRIP_PX;
  grip = { tile, pixel, screen: [event.clientX, event.clientY], hasMoved: false, markPixel: isOnMark ? mark.pixel : null };
  tile.canvas.setPointerCapture(event.pointerId);
}

// Moves a mark if it holds one, and else the photo.
function drag(event) {
  if (!grip || !(grip.hasMoved ||= distance(grip.screen, [event.clientX, event.clientY]) > 4)) return;
  const { tile } = grip, way = minus(pixelAt(tile, event), grip.pixel);
  if (grip.markPixel) grip.markPixel = plus(state.marks[point][tile.v].pixel, way);
  else tile.middle = minus(tile.middle, way);
  draw(tile);
}

// One click only chooses the photo. A finger gives no event for a double click.
function release({ timeStamp }) {
  if (!grip) return;
  const { tile, pixel, screen, hasMoved, markPixel } = grip;
  const isSecond = lastClick?.tile === tile && timeStamp - lastClick.timeStamp < DOUBLE_MS && distance(screen, lastClick.screen) < DOUBLE_PX;
  const wanted = hasMoved ? markPixel : isSecond && pixel;
  lastClick = hasMoved || isSecond ? null : { tile, screen, timeStamp };
  letGo();
  if (wanted) setMark(tile.v, wanted);
}

function letGo() {
  grip = null;
  tiles.forEach(draw);
}

function zoom(factor) {
  spanPx = Math.min(Math.max(spanPx * factor, 12), Math.max(4000, ...tiles.map(tile => tile.view.box[2])));
  tiles.forEach(draw);
}

// The preview of a whole photo, until the zoom needs all its pixels and these are loaded.
function sharpest(tile, scale) {
  if (!tile.full && scale * Math.max(...tile.view.box) > album.previewPx) {
    tile.full = Object.assign(new Image(), { onload: tile.picture.onload, src: tile.view.files[0] });
    tile.full.onerror = () => tell(`${tile.view.files[0]} is missing. Keep this page in its folder.`);
  }
  return tile.full?.complete && tile.full.naturalWidth ? tile.full : tile.picture;
}

function draw(tile) {
  const { canvas, view } = tile, ratio = window.devicePixelRatio, pen = canvas.getContext("2d");
  [canvas.width, canvas.height] = [canvas.clientWidth * ratio, canvas.clientHeight * ratio];
  const matrix = placement(tile), screen = new DOMMatrix().scale(ratio), [left, top, width, height] = view.box;
  pen.setTransform(screen.multiply(matrix));
  pen.imageSmoothingQuality = "high";
  // Pixel (0, 0) is the centre of the top-left pixel.
  const picture = album ? sharpest(tile, ratio * Math.hypot(matrix.a, matrix.b)) : tile.picture;
  if (picture.complete && picture.naturalWidth) pen.drawImage(picture, left - 0.5, top - 0.5, width, height);
  if (!showsSigns) return;
  pen.setTransform(screen);
  const at = ([x, y]) => matrix.transformPoint({ x, y });
  const stroke = (colour, path) => {
    for ([pen.strokeStyle, pen.lineWidth] of [["#0006", 3], [colour, 1.5]]) pen.stroke(new Path2D(path));
  };
  const fit = fits[point], mark = state.marks[point][tile.v], isShown = !album || shows(view, fit.place);
  if (album && isShown && fit.count === 1 && !mark) {
    // The point lies on this line, also if the depth of its one mark is wrong.
    const ends = sightLine(point, fit.place).filter(place => shows(view, place)).map(place => at(project(view, place)));
    pen.setLineDash([2, 9]);
    stroke(COLOURS.prediction, ends.map(({ x, y }, k) => `${k ? "L" : "M"}${x} ${y}`).join(""));
    pen.setLineDash([]);
  }
  // Signs keep off the target, and a prediction that agrees with the mark says nothing new.
  if (isShown && (!counts(mark) || fit.residuals[tile.v] > data.mostResidualPx / 2)) {
    const predicted = at(project(view, fit.place)), east = at(project(view, plus(fit.place, [0.01, 0, 0])));
    const r = Math.max(fit.count ? 0 : 200 * fit.sigmas[0] * Math.hypot(east.x - predicted.x, east.y - predicted.y), 30);
    stroke(COLOURS.prediction, `M${predicted.x - r} ${predicted.y} a${r} ${r} 0 0 0 ${2 * r} 0 a${r} ${r} 0 0 0 ${-2 * r} 0`);
  }
  if (!mark) return;
  const { x, y } = at((grip?.tile === tile && grip.markPixel) || mark.pixel);
  if (counts(mark)) stroke(COLOURS.mark, `M${x - 52} ${y} h22 m28.5 0 h3 m28.5 0 h22 M${x} ${y - 52} v22 m0 28.5 v3 m0 28.5 v22`);
  else stroke(COLOURS.proposal, `M${x - 46} ${y} l46 -46 l46 46 l-46 46 z m44.5 0 h3 m-1.5 -1.5 v3`);
}

function update() {
  const fit = fits[point], marks = state.marks[point], marked = fits.filter(one => one.count).length;
  const checkpoints = fits.filter((one, p) => one.count && state.checkpoints[p]).length;
  const total = sum(fits.map(one => one.count));
  byId("summary").textContent = [
    `${marked} of ${fits.length} points marked`, `${total} ${total === 1 ? "mark" : "marks"}`,
    checkpoints && `${checkpoints} as checkpoint`, state.otherRows.length && `${state.otherRows.length} more without a crop`,
    formatList() !== savedText && "not saved",
  ].filter(Boolean).join(" · ");
  byId("points").replaceChildren(...fits.map((one, p) => {
    const verdict = verdictOn(p), sign = { good: "●", caution: "◐", serious: "▲", soft: "○" }[verdict];
    const row = element("button", "row", element("span", verdict, sign), element("span", "name", pointName(p)),
      element("span", "soft", String(one.count || "")),
      element("span", verdict === "serious" ? verdict : "soft", one.off ? formatLength(Math.hypot(...one.off)) : ""));
    row.setAttribute("aria-current", p === point);
    row.onclick = () => show(p);
    return row;
  }));
  const isAsFound = JSON.stringify(marks) === JSON.stringify(firstMarks(point));
  const look = album && !fit.place ? "find the point in the photos, zoom in and double-click it" : "double-click the point in one photo";
  const start = marks.some(Boolean) ? "accept it, or double-click the point" : look;
  const advice = !fit.agree ? "the marks do not show the same place" : [start, "mark it in a second photo"][fit.count];
  byId("name").textContent = pointName(point);
  byId("note").textContent = [isAsFound ? data.points[point].note : "changed by you", tiles.length && advice, album && describePlacing()].filter(Boolean).join(" · ");
  byId("residual").className = fit.offSigmas > data.mostSigmas ? "serious" : "soft";
  byId("residual").textContent = fit.off ? `off by ${formatLength(Math.hypot(fit.off[0], fit.off[1]))} across, ${formatLength(fit.off[2])} up` : "";
  byId("checkpoint").checked = state.checkpoints[point];
  byId("accept").disabled = !marks.some(mark => mark && !counts(mark));
  byId("reject").disabled = !marks.some(Boolean);
  byId("undo").disabled = !earlier.length;
  for (const tile of tiles) {
    const mark = marks[tile.v], px = fit.residuals[tile.v];
    tile.figure.setAttribute("aria-current", tile.v === active);
    tile.status.className = px >= data.mostResidualPx ? "serious" : counts(mark) ? "good" : mark ? "caution" : "soft";
    tile.status.textContent = (mark ? { certain: "found" }[mark.state] || mark.state : "no mark") + (px === null ? "" : ` · ${px.toFixed(1)} px`);
    draw(tile);
  }
  if (album) updateStrip();
  remember();
}

function describePlacing() {
  const missing = album.fewestMarked - fits.filter(fit => fit.count > 1 && fit.agree).length;
  if (missing > 0) return `mark ${missing} more ${missing > 1 ? "points" : "point"} in two photos, and the others are predicted`;
  if (!fits.every(fit => fit.sigmas)) return "the marked points do not lie as surveyed: check their names, and that east is before north";
  return opened !== null && !bestPhotos(point, fits[point].place).length && "by the survey, no photo shows it";
}

function updateStrip() {
  const place = fits[point].place;
  [...byId("strip").children].forEach((button, v) => {
    button.className = counts(state.marks[point][v]) ? "marked" : shows(album.photos[v], place) ? "shows" : "soft";
    button.setAttribute("aria-current", tiles.some(tile => tile.v === v));
  });
  byId("best").disabled = opened === null || !bestPhotos(point, place).length;
}

function setMark(v, pixel) {
  const [left, top, width, height] = data.points[point].views[v].box, [u, w] = minus(pixel, [left - 0.5, top - 0.5]);
  if (u < 0 || w < 0 || u > width || w > height) return;
  active = v;
  change(() => state.marks[point][v] = { pixel: pixel.map(value => Number(value.toFixed(2))), state: "marked" });
}

function accept(views) {
  const proposed = views.map(v => state.marks[point][v]).filter(mark => mark && !counts(mark));
  if (proposed.length) change(() => proposed.forEach(mark => mark.state = "accepted"));
}

function reject(views) {
  if (views.some(v => state.marks[point][v])) change(() => views.forEach(v => state.marks[point][v] = null));
}

function step(by) {
  if (opened !== null) return show(point, (opened + by + album.photos.length) % album.photos.length);
  const next = tiles[tiles.findIndex(tile => tile.v === active) + by];
  if (!next) return show(point + by);
  active = next.v;
  next.figure.scrollIntoView({ block: "nearest" });
  update();
}

function nextToCheck() {
  const later = data.points.map((_, k) => (point + 1 + k) % data.points.length);
  const p = later.find(one => verdictOn(one) !== "good" && data.points[one].views.length);
  if (p === undefined) tell("All points are marked, and fit each other.");
  else show(p);
}

function save() {
  const link = element("a", "");
  savedText = formatList();
  link.href = URL.createObjectURL(new Blob([savedText], { type: "text/plain" }));
  link.download = "gcp_list.txt";
  link.click();
  update();
}

async function openList(file) {
  try {
    const next = parseList(await file.text());
    change(() => state = next);
    show(point);
    tell(`Opened ${file.name}. Its marks replace those that were here; Undo brings them back.`);
  } catch (error) {
    tell(`${file.name} was not opened: ${error.message}. For other lists, make a new page: epitransfer marks RUN --points LIST`);
  }
  byId("file").value = "";
}

const allViews = () => [...data.points[point].views.keys()];
const toggleCheckpoint = () => change(() => state.checkpoints[point] = !state.checkpoints[point]);
const KEYS = {
  a: all => { accept(all ? allViews() : [active]); if (!all) step(1); },
  x: all => { reject(all ? allViews() : [active]); if (!all) step(1); },
  arrowleft: () => step(-1), arrowright: () => step(1), arrowup: () => show(point - 1), arrowdown: () => show(point + 1),
  escape: () => { letGo(); tell(""); }, n: nextToCheck, c: toggleCheckpoint, u: undo, s: save,
  h: () => { showsSigns = !showsSigns; tiles.forEach(draw); },
  "+": () => zoom(0.7), "=": () => zoom(0.7), "-": () => zoom(1 / 0.7),
};

document.onkeydown = event => {
  const key = event.key.toLowerCase();
  const action = event.ctrlKey || event.metaKey ? { z: undo, s: save }[key] : !event.altKey && KEYS[key];
  if (!action) return;
  event.preventDefault();
  action(event.shiftKey);
};
byId("accept").onclick = () => accept(allViews());
byId("reject").onclick = () => reject(allViews());
byId("checkpoint").onchange = toggleCheckpoint;
byId("undo").onclick = undo;
byId("save").onclick = save;
byId("open").onclick = () => byId("file").click();
byId("file").onchange = event => openList(event.target.files[0]);
byId("best").onclick = () => show(point);
byId("strip").hidden = byId("best").hidden = !album;
byId("strip").replaceChildren(...(album?.photos ?? []).map((view, v) => Object.assign(
  element("button", "", Object.assign(new Image(), { loading: "lazy", alt: "", src: view.files[1] }), nameOf(view)),
  { title: view.image, onclick: () => show(point, v) })));
new ResizeObserver(() => { arrange(); tiles.forEach(draw); }).observe(byId("views"));

// A tab in the background may miss the first of these events.
for (const kind of ["storage", "keydown", "pointerdown"]) window.addEventListener(kind, followOtherTab, true);

recall();
try {
  point = Number(localStorage.getItem(STORAGE + " point"));
} catch {
  // As in `recall`.
}
fits = solve();
show(point);
