// @ts-check
// The verdict on the page of a guest, with its evidence and its actions.

import {html} from './preact.js';
import {findings} from './advice.js';
import {Actions} from './bulk.js';
import {NAMES, RESOURCES, UNITS} from './data.js';
import {Command, amount, sentence} from './show.js';

/** @param {{guest: import('./types.js').Guest, heading: string, only?: string[]}} props */
export function SizeCard({guest, heading, only}) {
  return html`<section class="card">
    <div class="filters">
      <h2>${heading}</h2>
      <${Actions} guests=${[guest]} only=${only} />
    </div>
    <dl class="findings">
      ${RESOURCES.map((resource) => html`<dt>${sentence(NAMES[resource])} <span class="verdict ${guest[resource].verdict}">${guest[resource].verdict}</span></dt>
        <dd>
          ${guest[resource].advised && html`<strong>${amount(UNITS[resource], guest[resource].advised)} would do. </strong>`}
          <span class="soft">${findings(guest, resource)}</span>
        </dd>`)}
    </dl>
    ${guest.next.length > 0 &&
    html`<details>
      <summary class="soft">As a command</summary>
      ${guest.next.map(({command, effect}) => html`<p key=${command}>${effect}: <${Command} line=${command} /></p>`)}
    </details>`}
  </section>`;
}
