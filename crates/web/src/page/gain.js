// @ts-check
// The gain of one or more nodes: three figures, and their memory in the last week.

import {html, useLayoutEffect, useMemo, useRef, useState} from './preact.js';
import {day} from './advice.js';
import {POWERS, colour, enlarged, hours, useScheme} from './chart.js';
import {configuredSize} from './data.js';
import {amount, clock} from './show.js';
/** @import {Guest, Overview} from './types.js' */
/** @typedef {{overview: Overview, guests: Guest[]}} Node */

/** @template T @param {T[]} items @param {(item: T) => number | null | undefined} value */
const sum = (items, value) => items.reduce((all, item) => all + (value(item) ?? 0), 0);
const running = (/** @type {Node} */ {guests}) => guests.filter((guest) => guest.verdict !== 'stopped');
export const mib = (/** @type {number | null | undefined} */ value) => (value === 0 ? '0 GiB' : amount('MiB', value));

/** The sums of `nodes`. @param {Node[]} nodes */
export function figures(nodes) {
  const guests = nodes.flatMap(running);
  return {
    physical: sum(nodes, ({overview}) => overview.physical_mib) || undefined,
    configured: sum(guests, (guest) => configuredSize(guest, 'memory')),
    given: sum(guests, ({memory}) => memory.has),
    needed: sum(guests, ({memory}) => memory.now ?? memory.peak ?? memory.has),
    taken: sum(guests, ({managed, memory: {configured, has}}) => (managed && configured && has ? Math.max(0, configured - has) : 0)),
    freeable: sum(guests, (guest) => guest.freed_mib),
    freeableLive: sum(guests, (guest) => guest.freed_live_mib),
    scaleUps: nodes.some(({overview}) => overview.scale_ups == null) ? undefined : sum(nodes, ({overview}) => overview.scale_ups),
  };
}

/** The remark below the memory that can be freed. @param {Node[]} nodes @param {ReturnType<typeof figures>} all */
function basis(nodes, {freeable, freeableLive}) {
  const early = nodes.flatMap(running).filter((guest) => guest.freed_mib > 0 && guest.memory.provisional);
  const last = early.flatMap(({memory}) => memory.holds_from ?? []).sort().at(-1);
  if (!freeable) return 'no guest occupies much more than it needs';
  if (early.length) return `${mib(sum(early, (guest) => guest.freed_mib))} of it is provisional${last ? ` until ${day(last)}` : ''}`;
  if (!freeableLive) return 'with smaller sizes and a power cycle';
  return `ballooning can reclaim ${freeableLive < freeable ? mib(freeableLive) : 'all'} of it without a restart`;
}

/** @param {{configured_mib: number, capacity_mib: number, safe_mib: number}} memory */
function overcommit(memory) {
  const [ratio, safe] = [memory.configured_mib, memory.safe_mib].map((size) => Math.round(100 * size / (memory.capacity_mib || 1)) / 100);
  return `${ratio > 1 ? 'Overcommitted' : 'Not overcommitted'}: configured memory is ${ratio.toFixed(2)} times the capacity; safe up to ${safe.toFixed(2)} times`;
}

/** @param {{nodes: Node[], more: Overview['more_guests']}} props */
export function Gain({nodes, more}) {
  const all = figures(nodes);
  const tile = (/** @type {unknown} */ figure, /** @type {string} */ what, /** @type {string} */ note) =>
    html`<li><strong>${figure}</strong> ${what}<small class="soft">${note}</small></li>`;
  return html`<h2 class="hidden">Gain</h2>
    <ul class="tiles">
      ${all.taken > 0
        ? tile(mib(all.taken), 'reclaimed', all.freeable ? `${mib(all.freeable)} more can be freed` : 'no more can be freed')
        : tile(mib(all.freeable), 'can be freed', basis(nodes, all))}
      ${more && tile(more.count, more.count === 1 ? 'more guest fits' : 'more guests fit',
        `of ${mib(more.each_mib)} each, ${more.at_safe_limit ? 'within the safe overcommit' : more.keeps_failover_room ? 'with memory kept for a failover' : 'at the recommended sizes'}`)}
      ${all.scaleUps != null && tile(all.scaleUps, all.scaleUps === 1 ? 'scale-up' : 'scale-ups', 'in the last 7 days')}
    </ul>
    ${nodes.length === 1 && nodes[0].overview.report.overcommit?.filter(({memory}) => memory.configured_mib >= 0.75 * memory.capacity_mib).map(({memory}) => html`<p class="soft">${overcommit(memory)}</p>`)}
    <${MemoryChart} overviews=${nodes.map(({overview}) => overview)} present=${all} />`;
}

/** The lines of the chart. Each key is also a colour of the style sheet. */
const LINES = /** @type {const} */ ([['physical', 'Physical'], ['configured', 'Configured'], ['given', 'Allocated'], ['needed', 'Needed']]);

/** The sums of each hour that all nodes with samples have. @param {Overview[]} overviews @param {number} [physical] */
function hourly(overviews, physical) {
  const weeks = overviews.map(({week}) => week).filter((week) => week.length);
  const byTime = Map.groupBy(weeks.flat(), ({at}) => Date.parse(at) / 1000);
  const points = [];
  for (let time = Math.min(...byTime.keys()), last = Math.max(...byTime.keys()); time <= last; time += 3600) {
    const parts = byTime.get(time);
    const total = (/** @type {'configured' | 'given' | 'needed'} */ key) =>
      parts?.length === weeks.length ? sum(parts, (part) => part[`${key}_mib`]) : null;
    points.push({time, physical, configured: total('configured'), given: total('given'), needed: total('needed')});
  }
  return points;
}

/**
 * The legend has the values below the pointer, or else the present ones.
 * @param {{overviews: Overview[], present: ReturnType<typeof figures>}} props
 */
function MemoryChart({overviews, present}) {
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const [index, setIndex] = useState(-1);
  const scheme = useScheme();
  const points = useMemo(() => hourly(overviews, present.physical), [overviews.map(({report}) => report.at).join()]);
  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const plot = draw(element, points, setIndex);
    const fit = new ResizeObserver(() => plot.setSize({width: element.clientWidth, height: element.clientHeight}));
    fit.observe(element);
    return () => {
      fit.disconnect();
      plot.destroy();
    };
  }, [points, scheme]);
  const values = points[index] ?? present;
  const time = points[index] ? clock(points[index].time * 1000) : 'Memory now';
  const keys = LINES.filter(([key]) => present[key] != null);
  return html`<figure class="chart week">
    ${points.length > 1
      ? html`<div class="plot" ref=${box} role="img" aria-label="The memory of all guests in the last 7 days"></div>
          <input type="range" class="hidden" aria-label="Hour" min="0" max=${points.length} value=${index < 0 ? points.length : index}
            aria-valuetext=${`${time}: ${keys.map(([key, label]) => `${label} ${mib(values[key])}`).join(', ')}`}
            onInput=${(/** @type {import('./types.js').FieldEvent} */ e) => setIndex(+e.currentTarget.value)} onBlur=${() => setIndex(-1)} />`
      : present.physical && html`<p class="soft">The chart appears when the agent has two hours of data.</p>`}
    <figcaption>
      <span class="when">${time}</span>
      ${keys.map(([key, label]) => html`<span class="key ${key}">${label} <strong>${mib(values[key])}</strong></span>`)}
    </figcaption>
  </figure>`;
}

/** @param {HTMLElement} box @param {ReturnType<typeof hourly>} points @param {(index: number) => void} onPoint */
function draw(box, points, onPoint) {
  const scale = enlarged();
  const axis = {stroke: colour('soft'), grid: {stroke: colour('line'), width: 1}, ticks: {show: false}, font: `${12 * scale}px system-ui`};
  const area = (/** @type {string} */ name, /** @type {number} */ percent) => `color-mix(in srgb, ${colour(name)} ${percent}%, ${colour('card')})`;
  // The wide line of `configured` stays visible where `given` lies on it.
  const styles = {physical: {width: 1, dash: [5, 4]}, configured: {width: 6}, given: {fill: area('given', 14)}, needed: {fill: area('needed', 28)}};
  const order = /** @type {const} */ (['configured', 'given', 'needed', 'physical']);
  return new uPlot(
    {
      width: box.clientWidth,
      height: box.clientHeight,
      legend: {show: false},
      padding: [8 * scale, 20 * scale, 0, 0],
      cursor: {drag: {x: false, y: false}, points: {show: false}, y: false},
      scales: {y: {range: (_plot, _least, most) => [0, most * 1.05]}},
      axes: [
        {...axis, size: 24 * scale, space: 75 * scale, grid: {show: false}, values: hours},
        {...axis, size: 64 * scale, space: 22 * scale, incrs: POWERS, values: (_plot, splits) => splits.map(mib)},
      ],
      series: [{}, ...order.map((key) => ({stroke: colour(key), width: 2, points: {show: false}, ...styles[key]}))],
      hooks: {setCursor: [({cursor}) => onPoint(cursor.idx ?? -1)]},
    },
    [points.map(({time}) => time), ...order.map((key) => points.map((point) => point[key] ?? null))],
    box,
  );
}
