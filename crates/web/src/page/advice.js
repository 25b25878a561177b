// @ts-check
// The recommended size, in words: for a cell of the table, and for the page of a guest.

import {html} from './preact.js';
import {NAMES, RESOURCES, UNITS, counted} from './data.js';
import {amount, clock, sentence, withoutBackticks} from './show.js';
/** @import {Guest, Resource} from './types.js' */

const dayAndMonth = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short'});

/** The days of data that a smaller size needs. */
const FULL_DAYS = 7;

/** `8 Jan`. @param {string} time */
export const day = (time) => dayAndMonth.format(new Date(time));

/** A number of days of data, in words. @param {number} count */
export const days = (count) => (count < 1 ? 'less than a day' : counted(Math.round(count), 'day'));

/** The reason why the recommended size is not set, unless the guest simply fits. @param {Guest} guest @param {Resource} resource */
export function noAdvice(guest, resource) {
  const {no_advice: code, holds_from: from, size: enough, left_out: why} = guest[resource];
  if (why) return `${amount(UNITS[resource], enough)} cannot be set: ${why}`;
  if (code === 'too_early') return `${amount(UNITS[resource], enough)} is provisional${from ? ` until ${day(from)}` : ''}: a smaller size needs 7 days of data`;
  if (code === 'was_under_pressure') return `the peak would allow less ${NAMES[resource]}, but the guest was ${resource === 'cpu' ? 'CPU-bound' : 'under memory pressure'}`;
  if (code === 'no_capacity') return `the node has too little free ${NAMES[resource]} for a larger size`;
  if (code === 'held_below') return `the configured size is enough, but the guest has less ${NAMES[resource]} than that`;
}

/** The recommended size, if it is above the configured one. `rightsize` does not set it for a guest that the agent grows. @param {Guest['cpu']} need */
export const largerSize = ({size, configured}) => size != null && configured != null && size > configured && size;

/** The recommended sizes that differ from the configured ones, with a mark if they are pending or provisional. @param {{guest: Guest}} props */
export function RecommendedSize({guest}) {
  const sizes = (/** @type {(resource: Resource) => number | false | null | undefined} */ of) =>
    RESOURCES.filter(of).map((resource) => amount(UNITS[resource], of(resource))).join(', ');
  const pending = sizes((resource) => guest.rightsized?.[resource]?.pending && guest.rightsized[resource].to);
  const advised = sizes((resource) => guest[resource].advised);
  const early = sizes((resource) => guest[resource].no_advice === 'too_early' && guest[resource].size !== guest[resource].has && guest[resource].size);
  const title = withoutBackticks(RESOURCES.flatMap((resource) => noAdvice(guest, resource) ?? []).map(sentence).join('\n'));
  const from = guest.memory.holds_from;
  if (advised) return html`<strong title=${title}>${advised}</strong>${pending && html` <span class="tag pending" title=${pending}>pending</span>`}`;
  if (pending) return html`${pending} <span class="tag pending" title="Applies at the next power cycle (qm reboot)">pending</span>`;
  if (early) return html`<span title=${title}>~${early} <span class="tag">${from ? `from ${day(from)}` : 'provisional'}</span></span>`;
  const leftOut = sizes((resource) => Boolean(guest[resource].left_out) && guest[resource].size);
  if (leftOut) return html`<span title=${title}>${leftOut} <span class="tag">cannot be set</span></span>`;
  const larger = sizes((resource) => !guest.excluded && largerSize(guest[resource]));
  if (larger) return html`<span title=${title || 'The fixed size that the guest would need without the agent'}>${larger}</span>`;
  const earlier = sizes((resource) => guest.rightsized?.[resource]?.from);
  if (guest.excluded) return html`<span class="tag" title="select.exclude or the tag no-autoscale">excluded</span>`;
  const isKnown = !['unknown', 'stopped', 'starved'].includes(guest.verdict);
  return html`<span class="soft" title=${title}>${isKnown ? 'no change' : '–'}</span>${earlier && html` <span class="tag">was ${earlier}</span>`}`;
}

/** @type {Record<string, string>} */
const PRESSURE_EVENTS = {oom_kill: 'an OOM kill', pressure: 'swapping or reclaim', full: 'fully used', cache_misses: 'constant disk reads with a full page cache', at_limit: 'at its limit', memory_limit: 'too little memory for more vCPUs', node_memory_limit: 'too little memory on the node for more vCPUs'};

/** The measurements and the advice for one resource, as sentences. @param {Guest} guest @param {Resource} resource */
export function findings(guest, resource) {
  const need = guest[resource];
  const show = (/** @type {number | null | undefined} */ value) => amount(UNITS[resource], value);
  const set = guest.rightsized?.[resource];
  const peakTime = need.earlier_peak ? ` on ${day(need.earlier_peak.at)}` : need.days < FULL_DAYS ? `, with ${days(need.days)} of data` : '';
  const all = [
    ...(need.peak == null ? need.missing : [`the peak usage was ${show(need.peak)}${peakTime}`]),
    ...need.signs.map(({kind, size: had, last, lasts}) => `${PRESSURE_EVENTS[kind] ?? kind} at ${show(had)} (${lasts ? 'now' : `last at ${clock(last)}`})`),
    need.may_be_cache && 'a cache inside the guest, such as the ZFS ARC, counts as used memory',
    guest.excluded && 'the guest is excluded, so it gets no advice',
    need.minimum && `its minimum is ${show(need.minimum)}`,
    need.unseen_kills && `the kernel has counted ${counted(need.unseen_kills, 'OOM kill')} since the guest started`,
    need.no_advice === 'gains_nothing' && (resource === 'cpu' ? 'idle cores cost the node nothing' : 'the unused limit of a container costs the node nothing'),
    noAdvice(guest, resource),
    set && (set.pending ? `${show(set.to)} is pending until the next power cycle (\`qm reboot ${guest.vmid}\`)` : `the size was set from ${show(set.from)} to ${show(set.to)}`),
  ];
  return all.filter(Boolean).map((text) => `${sentence(text)}.`).join(' ');
}
