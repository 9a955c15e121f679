"use strict";
/* The charts of request rate, errors and latency for up to the last hour. */

const CHART_SPAN_MIN_MS = 300e3;
const CHART_SPAN_MAX_MS = 3600e3;
// The space around the plot area, in pixels, which holds the axis labels.
const CHART_MARGIN = { left: 52, right: 18, top: 8, bottom: 22 };
const TIME_LABEL_WIDTH = 56;

const requestHistory = {
  // The samples by their start time in milliseconds.
  samples: new Map(),
  sampleSeconds: 10,
  // The nodes that sent no samples, whose requests are therefore not included.
  missingNodes: [],
  // The sample under the pointer, whose values the legends show instead of the latest ones.
  hovered: null,
};

const perSecond = field => sample => sample[field] / requestHistory.sampleSeconds;
// An interval without successful requests has no latency, so its line has a gap.
const inMilliseconds = field => sample => sample[field] ? sample[field] / 1000 : undefined;

function formatLatency(ms) {
  if (ms === undefined) return NO_VALUE;
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;
}

const formatRateTick = rate => rate >= 10000 ? `${rate / 1000}k` : formatCount(rate);
const formatLatencyTick = ms => ms >= 1000 ? `${ms / 1000} s` : `${ms} ms`;

const CHARTS = [
  {
    id: "rate",
    formatValue: formatRate,
    formatTick: formatRateTick,
    series: [
      { label: "reads", className: "reads", valueOf: perSecond("gets") },
      { label: "writes", className: "writes", valueOf: perSecond("puts") },
      { label: "deletes", className: "deletes", valueOf: perSecond("deletes") },
    ],
  },
  // Errors have their own scale, because a few of them would be invisible among many requests.
  {
    id: "error",
    formatValue: formatRate,
    formatTick: formatRateTick,
    series: [{ label: "refused, or outcome unknown", className: "errors", valueOf: perSecond("failed") }],
  },
  {
    id: "latency",
    formatValue: formatLatency,
    formatTick: formatLatencyTick,
    series: [
      { label: "median", className: "soft", valueOf: inMilliseconds("median_us") },
      { label: "99th percentile", className: "reads", valueOf: inMilliseconds("p99_us") },
    ],
  },
];

const latestSampleMs = () => Math.max(0, ...requestHistory.samples.keys());

/* Adds a response of /api/history, and drops the samples that have left the charts. */
function addHistory({ samples, seconds, without }) {
  for (const sample of samples) requestHistory.samples.set(sample.at_us / 1000, sample);
  const oldestMs = latestSampleMs() - CHART_SPAN_MAX_MS;
  for (const startMs of requestHistory.samples.keys()) {
    if (startMs < oldestMs) requestHistory.samples.delete(startMs);
  }
  Object.assign(requestHistory, { sampleSeconds: seconds, missingNodes: without });
}

function renderCharts() {
  if (!state.overview) return;
  const { sampleSeconds, missingNodes, hovered } = requestHistory;
  const samples = [...requestHistory.samples.values()].sort((one, other) => one.at_us - other.at_us);
  const endMs = latestSampleMs() || state.overview.at_us / 1000;
  const spanMs = Math.max(CHART_SPAN_MIN_MS, samples.length ? endMs - samples[0].at_us / 1000 : 0);
  const selected = hovered ?? samples.at(-1);

  let caption = `Waiting for the first sample, which takes up to ${3 * sampleSeconds} seconds.`;
  if (selected) {
    const startMs = selected.at_us / 1000;
    const missing = missingNodes.length ? ` There is no data from ${formatNames(missingNodes)}.` : "";
    caption = `Values for ${formatTime(startMs)} to ${formatTime(startMs + sampleSeconds * 1000)}.${missing}`;
  }
  setText($("charts-caption"), caption);
  for (const chart of CHARTS) {
    renderLegend(chart, selected);
    renderPlot(chart, samples, endMs - spanMs, endMs);
  }
}

function renderLegend({ id, series, formatValue }, sample) {
  const legend = $(`${id}-legend`);
  series.forEach(({ label, className, valueOf }, index) => {
    if (!legend.children[index]) legend.appendChild(element("div")).append(element("dt", "", label), element("dd"));
    const value = sample && valueOf(sample);
    // Zero errors are not shown in red, so that a healthy cluster looks healthy.
    legend.children[index].className = className === "errors" && !value ? "soft" : className;
    setText(legend.children[index].lastChild, formatValue(value));
  });
}

function svgElement(tag, attributes, text) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  if (text !== undefined) created.textContent = text;
  return created;
}

/* Returns up to five round values from 0 to at least `highest`, for example 0, 50, 100 and 150. */
function valueTicks(highest) {
  const magnitude = 10 ** Math.floor(Math.log10(highest / 4));
  const step = [1, 2, 5, 10].map(factor => factor * magnitude).find(candidate => 4 * candidate >= highest);
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, index) => Number((index * step).toPrecision(3)));
}

/* Returns round times in a range, as many as fit into `width` pixels. */
function timeTicks(startMs, endMs, width) {
  const fits = stepMs => width * stepMs / (endMs - startMs) >= TIME_LABEL_WIDTH;
  const stepMs = [1, 2, 5, 10, 15].map(minutes => minutes * 60e3).find(fits) ?? 30 * 60e3;
  const ticks = [];
  for (let ms = Math.ceil(startMs / stepMs) * stepMs; ms <= endMs; ms += stepMs) ticks.push(ms);
  return ticks;
}

function renderPlot({ id, series, formatTick }, samples, startMs, endMs) {
  const svg = $(`${id}-chart`);
  const { left, top } = CHART_MARGIN;
  const right = svg.clientWidth - CHART_MARGIN.right;
  const bottom = svg.clientHeight - CHART_MARGIN.bottom;
  const highest = Math.max(0, ...series.flatMap(({ valueOf }) => samples.map(sample => valueOf(sample) ?? 0)));
  const ticks = valueTicks(highest || 1);
  const x = ms => (left + (right - left) * (ms - startMs) / (endMs - startMs)).toFixed(1);
  const y = value => (bottom - (bottom - top) * value / ticks.at(-1)).toFixed(1);

  const shapes = [];
  for (const value of ticks) {
    shapes.push(svgElement("line", { x1: left, x2: right, y1: y(value), y2: y(value) }));
    shapes.push(svgElement("text", { class: "value-tick", x: left - 6, y: y(value) }, formatTick(value)));
  }
  for (const ms of timeTicks(startMs, endMs, right - left)) {
    const label = formatTime(ms, { hour: "2-digit", minute: "2-digit" });
    shapes.push(svgElement("line", { x1: x(ms), x2: x(ms), y1: bottom, y2: bottom + 4 }));
    shapes.push(svgElement("text", { class: "time-tick", x: x(ms), y: bottom + 18 }, label));
  }
  if (requestHistory.hovered) {
    const hoveredX = x(requestHistory.hovered.at_us / 1000);
    shapes.push(svgElement("line", { class: "cursor", x1: hoveredX, x2: hoveredX, y1: top, y2: bottom }));
  }
  for (const { className, valueOf } of series) {
    const color = className === "errors" && !highest ? "soft" : className;
    shapes.push(svgElement("path", { class: color, d: linePath(samples, valueOf, x, y) }));
  }
  svg.replaceChildren(...shapes);

  svg.onpointermove = event => {
    const pointerX = event.clientX - svg.getBoundingClientRect().left;
    const distance = sample => Math.abs(x(sample.at_us / 1000) - pointerX);
    const nearer = (one, other) => distance(other) < distance(one) ? other : one;
    hoverSample(samples.length ? samples.reduce(nearer) : null);
  };
  svg.onpointerleave = () => hoverSample(null);
}

function hoverSample(sample) {
  if (requestHistory.hovered === sample) return;
  requestHistory.hovered = sample;
  renderCharts();
}

/* Returns the SVG path of one series. The line has a gap where samples or values are missing, and
   a single point is drawn as a dot. */
function linePath(samples, valueOf, x, y) {
  let path = "";
  let previousUs = -Infinity;
  for (const sample of samples) {
    const value = valueOf(sample);
    if (value === undefined) continue;
    const point = `${x(sample.at_us / 1000)} ${y(value)}`;
    const continues = sample.at_us - previousUs <= 2 * requestHistory.sampleSeconds * 1e6;
    path += continues ? `L${point}` : `M${point}h.01`;
    previousUs = sample.at_us;
  }
  return path;
}
