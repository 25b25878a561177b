// @ts-check
// The managed guests, each with one bar for CPU and one for memory: its need, its present and its configured size, and its range.

import {html, useState} from './preact.js';
import {useRemedies} from './bulk.js';
import {NAMES, RESOURCES, UNITS, configuredSize, shownSize} from './data.js';
import {TextWithCommands, amount, range, sentence, size} from './show.js';
/** @import {Guest, Resource} from './types.js' */

/** The number of guests that are shown until the user asks for all. */
const AT_FIRST = 8;

/** @param {Guest} guest @param {Resource} resource */
const rangeOf = ({state}, resource) => state?.ranges?.find((one) => one.resource === resource);

const gapsOf = (/** @type {Guest} */ {state}) => state?.ranges?.filter((one) => one.needs_attention) ?? [];

/** 2 if somebody should act, 1 if the guest has more or less than its configured size, and otherwise 0. @param {Guest} guest */
function urgency(guest) {
  if (guest.verdict === 'starved' || gapsOf(guest).length) return 2;
  return +RESOURCES.some((resource) => guest[resource].verdict !== 'stopped' && shownSize(guest, resource) !== configuredSize(guest, resource));
}

/** @param {{guests: Guest[]}} props */
export function Ranges({guests}) {
  const [showsAll, setShowsAll] = useState(false);
  const managed = guests.filter(({state}) => state).sort((a, b) => urgency(b) - urgency(a) || a.vmid - b.vmid);
  const shown = managed.slice(0, showsAll ? undefined : AT_FIRST);
  const remedy = useRemedies(shown.filter((guest) => gapsOf(guest).length));
  if (!managed.length) return null;
  return html`<section class="card ranges">
    <div class="bar">
      <h2>Managed guests <span class="count">${managed.length}</span></h2>
      <div class="keys soft" aria-hidden="true">
        <span class="key need">Need</span><span class="key has">Has</span><span class="key configured">Configured</span><span class="key reach">Range</span>
      </div>
    </div>
    <ul class="plain">${shown.map((guest) => html`<${Row} key=${guest.vmid} ...${{guest, remedy}} />`)}</ul>
    ${managed.length > AT_FIRST &&
    html`<button type="button" class="small" aria-expanded=${showsAll} onClick=${() => setShowsAll(!showsAll)}>${showsAll ? 'Show fewer' : `Show all ${managed.length}`}</button>`}
  </section>`;
}

/** @param {{guest: Guest, remedy: ReturnType<typeof useRemedies>}} props */
function Row({guest, remedy}) {
  return html`<li>
    <a href=${`#/vm/${guest.vmid}`}><strong>${guest.vmid}</strong> ${guest.name}</a>
    ${RESOURCES.map((resource) => html`<${RangeBar} guest=${guest} resource=${resource} />`)}
    ${gapsOf(guest).map((gap) => html`<p class="range"><span class="gap"><${TextWithCommands} text=${sentence(gap.text)} /></span>${remedy(guest, gap)}</p>`)}
  </li>`;
}

/** The bar of one resource of a managed guest, with the same numbers as text. @param {{guest: Guest, resource: Resource}} props */
export function RangeBar({guest, resource}) {
  const unit = UNITS[resource];
  const isStopped = guest[resource].verdict === 'stopped';
  const [need, has] = isStopped ? [] : [guest.state?.[resource].need, shownSize(guest, resource)];
  const configured = configuredSize(guest, resource);
  const {least, most, max} = rangeOf(guest, resource) ?? {};
  const top = Math.max(...[need, has, configured, max].map((value) => value ?? 0)) || 1;
  const part = (/** @type {number | null | undefined} */ value) => `${(100 * (value ?? 0)) / top}%`;
  return html`<div class="meter">
    <div class="numbers-of">
      <span><span class="soft">${sentence(NAMES[resource])}</span> ${isStopped ? 'stopped' : html`needs ${size(unit, need)}, has <strong>${amount(unit, has)}</strong>`}</span>
      <span class="soft">configured ${size(unit, configured)}${least != null && least !== most && `, range ${range(unit, least, most)}`}</span>
    </div>
    <div class="track" aria-hidden="true">
      ${least != null && most != null && html`<span class="reach" style=${{left: part(least), width: part(most - least)}} />`}
      <span class="has" style=${{width: part(has)}} />
      <span class="need" style=${{width: part(need)}} />
      ${configured != null && html`<span class="configured" style=${{left: part(configured)}} />`}
    </div>
  </div>`;
}
