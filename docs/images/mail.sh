#!/usr/bin/env bash
# Draws docs/images/mail.webp: the HTML mail of the snapshot test, in Debian's chromium. Needs Debian's webp. Run after the
# mail has changed.
set -euo pipefail
cd "$(dirname "$0")/../.."

page=$(mktemp --suffix=.html)
picture=$(mktemp --suffix=.png)
trap 'rm -f "$page" "$picture"' EXIT
# A snapshot is the text behind the second line of dashes.
snapshots=crates/notify/src/message/snapshots/vm_autoscale_notify__message__tests
for name in event digest; do
  awk 'dashes == 2 { print } /^---$/ && dashes < 2 { dashes++ }' "${snapshots}__$name.html.snap"
done > "$page"
chromium --headless --no-sandbox --disable-gpu --hide-scrollbars --window-size=760,990 \
  --screenshot="$picture" "file://$page" 2>/dev/null
cwebp -quiet -q 75 "$picture" -o docs/images/mail.webp
