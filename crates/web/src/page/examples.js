// @ts-check
// Examples from which a configuration can start.

import {html} from './preact.js';

/** Each example has a section of its own, so that they can be combined. */
const EXAMPLES = {
  'Manage a pool': `select:
  vms: [pool:production]
  exclude: [tag:legacy]
`,
  'Only recommend': `profiles:
  default:
    mode: recommend
`,
  'Limits of one guest': `vms:
  101:
    prepare: true
    cpu: {min: 2, max: 8}
    memory: {min: 2GiB, max: 4GiB}
`,
  'Memory for the node': `host:
  reserve_memory: 8GiB
`,
  Prices: `ledger:
  currency: EUR
  prices:
    default:
      2026-01-01: {core_hour: 0.012, gib_hour: 0.004}
`,
};

/** Buttons that add an example to `text`, unless it has that section. @param {{text: string, onChange: (text: string) => void}} props */
export function Examples({text, onChange}) {
  const offered = Object.entries(EXAMPLES).filter(([, yaml]) => !`\n${text}`.includes(`\n${yaml.split('\n')[0]}`));
  const before = text.trim() && `${text.trimEnd()}\n\n`;
  return offered.length > 0 && html`<div class="examples" role="group" aria-label="Examples">
    ${offered.map(([title, yaml]) => html`<button type="button" key=${title} onClick=${() => onChange(before + yaml)}>
      + ${title}${!before && html`<code>${yaml}</code>`}
    </button>`)}
  </div>`;
}
