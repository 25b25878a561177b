// @ts-check
// Filters and sortable headings. Their state is in the address, so that a link shows the same view.

import {html, useLayoutEffect, useState} from './preact.js';
import {predatesCommand} from './data.js';
/** @import {FieldEvent} from './types.js' */
/** @typedef {Record<string, string | undefined>} Query */

/** Redraws each part that shows the address. `replaceState` sends no event. @type {Set<(state: object) => void>} */
const readers = new Set();

/**
 * The fields after `?` in the address, and a function that changes some of them.
 * @returns {[Query, (changed: Query) => void]}
 */
export function useQuery() {
  const [, redraw] = useState({});
  useLayoutEffect(() => {
    readers.add(redraw);
    return () => void readers.delete(redraw);
  }, []);
  const read = () => new URLSearchParams(location.hash.split('?')[1]);
  const change = (/** @type {Query} */ changed) => {
    const fields = read();
    for (const [name, value] of Object.entries(changed)) {
      if (value) fields.set(name, value);
      else fields.delete(name);
    }
    history.replaceState(null, '', `${location.hash.split('?')[0] || '#/'}${fields.size ? `?${fields}` : ''}`);
    for (const reader of readers) reader({});
  };
  return [Object.fromEntries(read()), change];
}

/**
 * A selection list. Each option is a value and its text.
 * @param {{label: string, value?: string, options: string[][], onChange: (value: string) => void}} props
 */
export function Choice({label, value = '', options, onChange}) {
  // A link can have a value that no longer occurs.
  const all = options.some(([known]) => known === value) ? options : [...options, [value, value]];
  return html`<select aria-label=${label} value=${value} onChange=${(/** @type {FieldEvent} */ e) => onChange(e.currentTarget.value)}>
    ${all.map(([option, text]) => html`<option key=${option} value=${option}>${text}</option>`)}
  </select>`;
}

/**
 * The heading of a column that sorts by `name`. `order` is the present order.
 * @param {{name: string, label: string, order: string, rising?: boolean, onSort: (name: string) => void}} props
 */
export const SortHeading = ({name, label, order, rising, onSort}) =>
  html`<th scope="col" class=${`by-${name}`} aria-sort=${order !== name ? null : rising ? 'ascending' : 'descending'}>
    <button type="button" class="bare" onClick=${() => onSort(name)}>${label}</button>
  </th>`;

/** @param {{what: string}} props */
export const Loading = ({what}) => html`<p class="soft" role="status">${what}…</p>`;

/** A sign that the view still shows the guests as they were before a command. @param {{askedAt?: number}} props */
export const Updating = ({askedAt}) => predatesCommand(askedAt) && html`<p class="updating" role="status">Loading the new state…</p>`;
