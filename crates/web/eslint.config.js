// Lints the typed files of the page.

import {readFileSync, readdirSync} from 'node:fs';
import js from '@eslint/js';

const files = readdirSync('src/page')
  .map((name) => `src/page/${name}`)
  .filter((path) => readFileSync(path, 'utf8').startsWith('// @ts-check'));

export default [
  {
    files,
    rules: {
      ...js.configs.recommended.rules,
      // tsc finds undefined names, and knows those of the browser.
      'no-undef': 'off',
      'no-shadow': 'error',
      'prefer-const': 'error',
      eqeqeq: ['error', 'smart'],
    },
  },
];
