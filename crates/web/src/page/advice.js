// @ts-check
// The size that would do, in words: for a cell of the table, and for the page of a guest.

import {html} from './preact.js';
import {NAMES, RESOURCES, UNITS, counted} from './data.js';
import {amount, clock, sentence} from './show.js';
/** @import {Guest, Resource} from './types.js' */

const dayAndMonth = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short'});

/** `8 Jan`. @param {string} time */
export const day = (time) => dayAndMonth.format(new Date(time));

/** The length of some evidence. @param {number} count */
export const days = (count) => (count < 1 ? 'less than a day' : counted(Math.round(count), 'day'));

/** The reason why the size that would do is not set, unless the guest simply fits. @param {Guest} guest @param {Resource} resource */
export function noAdvice(guest, resource) {
  const {no_advice: code, holds_from: from, size: enough, left_out: why} = guest[resource];
  if (why) return `${amount(UNITS[resource], enough)} cannot be set: ${why}`;
  if (code === 'too_early') return `${amount(UNITS[resource], enough)} is provisional${from ? ` until ${day(from)}` : ''}: a smaller size needs a week of evidence`;
  if (code === 'was_short') return `the peak would allow less ${NAMES[resource]}, but the guest was short of it`;
  if (code === 'no_room') return `the node has no room for more ${NAMES[resource]}`;
  if (code === 'held_below') return `the owner's size would do, but the guest has less ${NAMES[resource]}`;
}

/** The sizes that differ from the owner's, with a mark if they are staged or provisional. @param {{guest: Guest}} props */
export function WouldDo({guest}) {
  const sizes = (/** @type {(resource: Resource) => number | false | null | undefined} */ of) =>
    RESOURCES.filter(of).map((resource) => amount(UNITS[resource], of(resource))).join(', ');
  const staged = sizes((resource) => guest.rightsized?.[resource]?.staged && guest.rightsized[resource].to);
  const advised = sizes((resource) => guest[resource].advised);
  const early = sizes((resource) => guest[resource].no_advice === 'too_early' && guest[resource].size);
  const title = RESOURCES.flatMap((resource) => noAdvice(guest, resource) ?? []).map(sentence).join('\n');
  const from = guest.memory.holds_from;
  if (advised) return html`<strong title=${title}>${advised}</strong>${staged && html` <span class="tag staged" title=${staged}>staged</span>`}`;
  if (staged) return html`${staged} <span class="tag staged" title="Waits for a power cycle">staged</span>`;
  if (early) return html`<span title=${title}>~${early} <span class="tag">${from ? `from ${day(from)}` : 'provisional'}</span></span>`;
  const earlier = sizes((resource) => guest.rightsized?.[resource]?.from);
  if (guest.excluded) return html`<span class="tag" title="select.exclude or the tag no-autoscale">excluded</span>`;
  const isKnown = !['unknown', 'stopped', 'starved'].includes(guest.verdict);
  return html`<span class="soft" title=${title}>${isKnown ? 'as it is' : '–'}</span>${earlier && html` <span class="tag">was ${earlier}</span>`}`;
}

/** @type {Record<string, string>} */
const SIGNS = {oom_kill: 'an OOM kill', pressure: 'swapping or reclaim', full: 'fully used', cache_misses: 'steady reads with a full cache', at_limit: 'at its limit'};

/** The evidence and the advice for one resource, as sentences. @param {Guest} guest @param {Resource} resource */
export function findings(guest, resource) {
  const need = guest[resource];
  const show = (/** @type {number | null | undefined} */ value) => amount(UNITS[resource], value);
  const set = guest.rightsized?.[resource];
  const all = [
    ...(need.peak == null ? need.missing : [`the peak ${need.earlier_peak ? `of ${day(need.earlier_peak.at)}` : `in ${days(need.days)}`} was ${show(need.peak)}; the owner's size is ${show(need.configured)}`]),
    ...need.signs.map(({kind, size: had, last, lasts}) => `${SIGNS[kind] ?? kind} at ${show(had)} (${lasts ? 'now' : `last at ${clock(last)}`})`),
    need.may_be_cache && 'a cache inside the guest, such as the ZFS ARC, counts as need',
    guest.excluded && 'the guest is excluded, so it gets no advice',
    need.minimum && `its minimum is ${show(need.minimum)}`,
    need.unseen_kills && `the kernel has counted ${counted(need.unseen_kills, 'OOM kill')} since the guest started`,
    need.no_advice === 'gains_nothing' && (resource === 'cpu' ? 'idle cores cost the node nothing' : 'the unused limit of a container costs the node nothing'),
    noAdvice(guest, resource),
    set && (set.staged ? `${show(set.to)} is staged, and waits for a power cycle` : `the size was set from ${show(set.from)} to ${show(set.to)}`),
  ];
  return all.filter(Boolean).map((text) => `${sentence(text)}.`).join(' ');
}
