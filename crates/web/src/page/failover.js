// @ts-check
// "Can I lose a node?": one line for each node, and the actions that close a gap.

import {html} from './preact.js';
import {Actions} from './bulk.js';
import {counted} from './data.js';
import {mib} from './gain.js';
import {Command, Notice, TextWithCommands} from './show.js';
/** @import {Guest, Schemas} from './types.js' */
/** @typedef {Schemas['failover']} Answer */
/** @typedef {Answer['nodes'][number]['ha']} Takeover */

/** @param {{label: string, takeover: Takeover}} props */
function Cell({label, takeover: {answer, unknown, text, guests, memory_mib: memory}}) {
  const [, words, reason] = /^([^:]*):? ?(.*)/.exec(text) ?? [];
  return html`<td data-label=${label}><span class="verdict ${unknown ? 'unknown' : answer}">${words}</span> <${TextWithCommands} text=${reason ?? ''} /> <span class="soft">${counted(guests, 'guest')}, ${mib(memory)}</span></td>`;
}

/** @param {{failover: Answer, guests: Guest[]}} props */
export function Failover({failover: {nodes, ha_guests: ha, summary, notes, next, moves = [], better_crs: crs}, guests}) {
  const main = nodes.map((loss) => (ha ? loss.ha : loss.all));
  const gaps = main.filter(({answer}) => answer === 'no');
  // The HA guests come first, as in the commands that `report --cluster` prints.
  const advised = gaps.length ? gaps : nodes.map(({all}) => all);
  const among = (/** @type {'opt_in' | 'make_smaller'} */ key) => guests.filter(({vmid}) => advised.some((takeover) => takeover[key].includes(vmid)));
  const remains = Math.max(0, ...advised.map((takeover) => takeover.still_lacks_mib));
  const [optIn, smaller] = [among('opt_in'), among('make_smaller')];
  const remedy = (/** @type {Guest[]} */ some, /** @type {string} */ text, /** @type {string} */ action) =>
    some.length > 0 && html`<div class="remedy">${text} <${Actions} guests=${some} only=${[action]} isInline /></div>`;
  const scheduler = crs ? next[0] : undefined;
  const to = scheduler ? 'Or, to' : 'To';
  const goal = remains ? `${to} reduce the missing memory to ${mib(remains)}` : `${to} make the guests fit`;
  return html`<section class="card checks failover">
    <h2>Can I lose a node?</h2>
    <${Notice} kind=${gaps.length ? 'warn' : 'good'}>
      <strong><${TextWithCommands} text=${summary} /></strong>
      ${scheduler && html`<div class="remedy">${scheduler.effect}: <${Command} line=${scheduler.command} /></div>`}
      ${remedy(optIn, `${goal}, let the agent balloon ${counted(optIn.length, 'VM')}.`, 'manage')}
      ${remedy(smaller, `${optIn.length ? 'Also' : `${goal},`} give ${counted(smaller.length, 'guest')} the recommended size.`, 'rightsize')}
    <//>
    <table class="numbers">
      <thead><tr><th scope="col">Failed node</th>${ha > 0 && html`<th scope="col">Do its HA guests fit?</th>`}<th scope="col">Do all its guests fit?</th></tr></thead>
      <tbody>
        ${nodes.map((loss) => html`<tr key=${loss.node}>
          <th scope="row"><strong>${loss.node}</strong></th>
          ${loss.online
            ? html`${ha > 0 && html`<${Cell} label="HA guests" takeover=${loss.ha} />`}<${Cell} label="All guests" takeover=${loss.all} />`
            : html`<td colspan=${ha > 0 ? 2 : 1}><span class="verdict unknown">is offline</span></td>`}
        </tr>`)}
      </tbody>
    </table>
    <p class="soft"><small><${TextWithCommands} text=${[...moves, ...notes].join(' ')} /></small></p>
  </section>`;
}
