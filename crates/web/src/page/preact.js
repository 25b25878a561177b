// @ts-check
// What the page uses of Preact and htm. The server replaces the names of the packages with their paths (page.rs).

import htm from 'htm';
import {h} from 'preact';

export {render} from 'preact';
export * from 'preact/hooks';

/** @type {(markup: TemplateStringsArray, ...values: unknown[]) => import('preact').VNode} */
export const html = /** @type {any} */ (htm.bind(h));
