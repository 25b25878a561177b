// @ts-check
// The events of the node, filtered by text, kind and time.

import {html, useState} from './preact.js';
import {Choice, Loading, useQuery} from './controls.js';
import {useApi} from './data.js';
import {Older} from './pages.js';
import {Events, Failure, clock, eventMarker} from './show.js';
/** @import {FieldEvent, View} from './types.js' */

/** The filters, each with the kinds of marks that it shows. */
const KINDS = [
  {name: '', label: 'All events'},
  {name: 'warnings', label: 'Warnings and errors', marks: ['warn', 'bad']},
  {name: 'errors', label: 'Errors', marks: ['bad']},
  {name: 'changes', label: 'Changes of size', marks: ['grew', 'shrank']},
  {name: 'commands', label: 'Commands', marks: ['person']},
];

/** @param {View} view */
export function History({live}) {
  const [query, setQuery] = useQuery();
  const [last, setLast] = useState(100);
  const fields = new URLSearchParams({last: String(last)});
  for (const name of ['from', 'to']) {
    const time = new Date(query[name] ?? NaN).toJSON();
    if (time) fields.set(name, time);
  }
  const {data, problem} = useApi('history', `events?${fields}`, live.news);
  const sought = (query.q ?? '').toLowerCase().trim();
  const marks = KINDS.find(({name}) => name === query.kind)?.marks;
  const found = data?.filter((event) => {
    const {kind} = eventMarker({change: undefined, outcome: undefined, ...event});
    return `${clock(event.at)} ${event.text}`.toLowerCase().includes(sought) && (!marks || marks.includes(kind));
  });
  const field = (/** @type {string} */ name) => ({value: query[name] ?? '', onInput: (/** @type {FieldEvent} */ e) => setQuery({[name]: e.currentTarget.value})});
  return html`<section class="card">
    <div class="filters">
      <h1>Events of the node</h1>
      <input type="search" placeholder="Find" aria-label="Find an event" ...${field('q')} />
      <${Choice} label="Kind" value=${query.kind} options=${KINDS.map(({name, label}) => [name, label])} onChange=${(/** @type {string} */ kind) => setQuery({kind})} />
      <label>From <input type="datetime-local" ...${field('from')} /></label>
      <label>To <input type="datetime-local" ...${field('to')} /></label>
    </div>
    <p class="soft">Each change with its reason and outcome, and each command with its user.</p>
    <${Failure} problem=${problem} />
    ${found
      ? html`<${Events} events=${found} withVm none=${data?.length ? `None of the last ${data.length} events matches.` : 'No events in this time.'} />`
      : !problem && html`<${Loading} what="Reading the history" />`}
    <${Older} ...${{events: data, last, setLast}} />
  </section>`;
}
