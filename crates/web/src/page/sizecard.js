// @ts-check
// The first card on the page of a guest: how much of its configured size it has and why, then the advice and its actions.

import {html} from './preact.js';
import {findings, largerSize} from './advice.js';
import {Actions, useRemedies} from './bulk.js';
import {NAMES, RESOURCES, UNITS, configuredSize, shownSize} from './data.js';
import {RangeBar} from './ranges.js';
import {Command, TextWithCommands, amount, sentence} from './show.js';
/** @import {Guest, Resource} from './types.js' */

/** The reasons that a guest has only while the node uses a part of its configured size. */
const RECLAIMED = ['gives_way', 'lends', 'gets_back'];

/** Why the guest has `excess` more than its configured size, or less if that is negative. @param {Guest} guest @param {Resource} resource @param {number} excess */
function cause({state, managed, rightsized}, resource, excess) {
  if (excess > 0 && rightsized?.[resource]?.pending) return '';
  if (!state) return managed ? '' : 'The agent does not change this guest.';
  const {reason, last} = state[resource];
  const why = resource === 'memory' ? state.memory_target?.reason : last?.change.reason;
  const codes = [reason.code, why?.code ?? ''];
  const difference = amount(UNITS[resource], Math.abs(excess));
  if (excess < 0 && codes.some((code) => RECLAIMED.includes(code))) return `The agent has reclaimed ${difference} because the node was low on ${NAMES[resource]}.`;
  if (excess < 0 && resource === 'memory' && state.auto_ballooning) return 'The auto-ballooning of Proxmox VE also reclaims memory from this VM.';
  const change = `The agent has ${excess > 0 ? 'added' : 'removed'} ${difference}`;
  if (codes.includes('outside_limits')) return `${change} to keep the guest within its minimum and maximum.`;
  if (excess > 0 && codes.includes('hinted')) return `${change} because a hint asked for more.`;
  if (excess > 0 && codes.some((code) => ['cache_too_small', 'keeps_cache'].includes(code))) return `${change} for the page cache of the guest.`;
  if (excess > 0 && why) return `${change} because the guest needed more.`;
  if (excess < 0 && codes.some((code) => ['calmed_down', 'below_threshold', 'unused_after_rise'].includes(code))) return `${change} because the guest needed less.`;
  // Another program can have set the size, and the last change of CPU is unknown after a restart of the agent.
  return 'The events below list the changes that the agent has made.';
}

/** @param {{guest: Guest, resource: Resource}} props */
function PresentSize({guest, resource}) {
  const {verdict} = guest[resource];
  const [has, configured] = [shownSize(guest, resource), configuredSize(guest, resource)];
  if (has == null || configured == null || verdict === 'stopped') return null;
  const [now, full] = [has, configured].map((size) => amount(UNITS[resource], size));
  if (now === full) return html`<div><strong>Has its full configured size of ${full}.</strong></div>`;
  return html`<div><strong>Has ${now} ${has < configured ? 'of' : 'instead of'} the configured ${full}.</strong> ${cause(guest, resource, has - configured)}</div>`;
}

/** What the guest can reach of the range that was asked for. @param {{guest: Guest, resource: Resource, remedy: ReturnType<typeof useRemedies>}} props */
function Range({guest, resource, remedy}) {
  const range = guest.state?.ranges?.find((one) => one.resource === resource);
  if (!range) return null;
  const line = html`<${TextWithCommands} text=${sentence(range.text)} />`;
  return html`<div class="range">${range.needs_attention ? html`<strong class="gap">${line}</strong>` : line}${remedy(guest, range)}</div>`;
}

/** @param {{guest: Guest, heading: string, only?: string[]}} props */
export function SizeCard({guest, heading, only}) {
  const remedy = useRemedies([guest]);
  return html`<section class="card">
    <div class="filters">
      <h2>${heading}</h2>
      <${Actions} guests=${[guest]} only=${only} />
    </div>
    <dl class="findings">
      ${RESOURCES.map((resource) => html`<dt>${sentence(NAMES[resource])} <span class="verdict ${guest[resource].verdict}">${guest[resource].verdict}</span></dt>
        <dd>
          ${guest.state && html`<${RangeBar} guest=${guest} resource=${resource} />`}
          <${Range} ...${{guest, resource, remedy}} />
          <${PresentSize} guest=${guest} resource=${resource} />
          ${guest[resource].advised && html`<strong>Recommended: ${amount(UNITS[resource], guest[resource].advised)}. </strong>`}
          ${!guest[resource].advised && !guest.excluded && largerSize(guest[resource]) && `Recommended as a fixed size: ${amount(UNITS[resource], guest[resource].size)}. `}
          <span class="soft"><${TextWithCommands} text=${findings(guest, resource)} /></span>
        </dd>`)}
    </dl>
    ${guest.next.length > 0 &&
    html`<details>
      <summary class="soft">As a command</summary>
      ${guest.next.map(({command, effect}) => html`<p key=${command}>${effect}: <${Command} line=${command} /></p>`)}
    </details>`}
  </section>`;
}
