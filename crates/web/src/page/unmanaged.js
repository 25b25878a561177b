// @ts-check
// The page of a guest that is not managed: its verdict, the next commands, and its timeline.

import {html} from './preact.js';
import {Actions} from './bulk.js';
import {Loading} from './controls.js';
import {UNITS, useOverview} from './data.js';
import {Back, Timeline} from './guest.js';
import {Command, Failure, amount, named, sentence} from './show.js';
/** @import {Guest, Resource, View} from './types.js' */

/** A resource in the form that the timeline has for managed guests. @param {Guest} guest @param {Resource} resource */
function sizing(guest, resource) {
  const {now, has, peak, size, days, provisional, verdict, missing} = guest[resource];
  const unit = UNITS[resource];
  const evidence = provisional ? 'less than a day' : `${Math.round(days)} days`;
  const found = peak == null ? missing : [`the peak in ${evidence} was ${amount(unit, peak)}, and ${amount(unit, size)} would do`];
  return {unit, need: now, allocation: has, readings: {}, why: [verdict, ...found].join(': ')};
}

/** @param {View & {vmid: string, query: URLSearchParams}} props */
export function Unmanaged({vmid, query, live, session}) {
  const {guests, problem} = useOverview({live, session});
  if (!guests) return problem ? html`<${Failure} problem=${problem} />` : html`<${Loading} what="Measuring all guests" />`;
  const guest = guests.find((one) => one.vmid === Number(vmid));
  if (!guest) return html`<${Back} /><h1>Guest ${vmid}</h1><p>Guest ${vmid} is not on ${session.node}, or you may not see it.</p>`;
  return html`<${Back} />
    <h1><span class="soft">${vmid}</span> ${guest.name} <span class="verdict ${guest.verdict}">${guest.verdict}</span></h1>
    <section class="card">
      <div class="filters">
        <h2>${sentence(named(guest))} is not managed on ${session.node}</h2>
        <${Actions} guests=${[guest]} live=${live} />
      </div>
      ${guest.next.map(({command, effect}) => html`<p key=${command}>${effect}: <${Command} line=${command} /></p>`)}
    </section>
    ${session.may.has('status') &&
    html`<${Timeline} vm=${{...guest, cpu: sizing(guest, 'cpu'), memory: sizing(guest, 'memory')}} query=${query} news=${live.news} />`}`;
}
