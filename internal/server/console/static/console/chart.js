// Draws line charts of recent traffic.

import { historyMs } from "./cluster.js";
import { h, svg } from "./dom.js";

/** @typedef {import("./cluster.js").Traffic} Traffic */
/** @typedef {"rate" | "p50" | "p99"} Series */

const [width, height] = [440, 170];
const [left, right, top, bottom] = [54, 422, 10, 146];

/**
 * @param {number} value
 * @returns {number} The lowest round number that is at least the value.
 */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/**
 * @param {string} title
 * @param {Traffic[]} points
 * @param {Series[]} series
 * @param {(value: number) => string} format
 * @returns {HTMLElement}
 */
export function chart(title, points, series, format) {
  const now = performance.now();
  // The time axis grows with the data, which starts when the page opens.
  const spanMs = points.some((p) => now - p.time > 60_000) ? historyMs : 60_000;
  const max = roundUp(Math.max(2, ...points.flatMap((p) => series.map((name) => p[name] ?? 0))));
  /** @type {(point: Traffic, value: number) => string} */
  const place = (point, value) =>
    `${(right - ((right - left) * Math.min(now - point.time, spanMs)) / spanMs).toFixed(1)} ` +
    (bottom - ((bottom - top) * value) / max).toFixed(1);

  /** @type {(name: Series) => SVGElement} */
  const line = (name) => svg("path", {
    class: `line ${name}`,
    // A segment of length 0 makes an isolated point visible.
    d: points.map((point, i) => {
      const value = point[name];
      return value === undefined ? "" : `${points[i - 1]?.[name] === undefined ? "M" : "L"}${place(point, value)}h0`;
    }).join(""),
  });
  const legend = series.length > 1 ? series.map((name) => h("span", { class: `legend ${name}` }, name)) : [];
  return h("figure", {}, h("figcaption", {}, title, ...legend),
    svg("svg", { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": `${title}, from 0 to ${format(max)}` },
      ...valueAxis(max, format), ...timeAxis(spanMs), ...series.map(line)));
}

/** @type {(max: number, format: (value: number) => string) => SVGElement[]} */
const valueAxis = (max, format) => [0, 0.5, 1].flatMap((fraction) => {
  const y = bottom - (bottom - top) * fraction;
  return [
    svg("line", { x1: left, x2: right, y1: y, y2: y }),
    svg("text", { x: left - 6, y: y + 4, "text-anchor": "end" }, format(max * fraction)),
  ];
});

/**
 * @param {number} spanMs
 * @returns {SVGElement[]}
 */
function timeAxis(spanMs) {
  const [stepMs, unitMs, unit] = spanMs > 60_000 ? [60_000, 60_000, "min"] : [15_000, 1000, "s"];
  return Array.from({ length: spanMs / stepMs + 1 }, (_, i) => svg("text",
    { x: right - ((right - left) * i * stepMs) / spanMs, y: height - 6, "text-anchor": "middle" },
    i ? `−${(i * stepMs) / unitMs} ${unit}` : "now"));
}
