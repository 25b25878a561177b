# A tag vX.Y.Z makes the release: checks, the package, the manual and the signed apt repository on the project's page, release notes.
# The release needs no setup. The page needs Pages from GitHub Actions, the tag rule v* in the environment github-pages, and the
# secret SIGNING_KEY. See RELEASING.md.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
concurrency:
  group: release
jobs:
  package:
    runs-on: ubuntu-latest
    container:
      image: rust:1-bookworm
      options: --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - name: Cargo.toml, debian/changelog, CHANGELOG.md and the tag agree
        run: .ci/version "$GITHUB_REF_NAME"
      - name: all checks, which also build the package
        # The container's disk is an overlay, which cannot be the upper layer of the tests' roots.
        run: TMPDIR=$RUNNER_TEMP ROOTS=$PWD/target/debian-roots .ci/run full
      - uses: actions/upload-artifact@v4
        with:
          name: deb
          path: target/package-tests/vm-autoscale_*_amd64.deb
          if-no-files-found: error

  manual:
    runs-on: ubuntu-latest
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked mdbook@0.5.2
      - run: docs/site/build
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: target/manual
          if-no-files-found: error

  # A job of its own: the environment of the page refuses tags until it has a rule for them.
  release:
    needs: [package, manual]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: deb
          path: new
      - name: the release with its notes
        run: |
          version=$(.ci/version "$GITHUB_REF_NAME")
          sed -n "/^## $version /,/^## /{/^## /d;p}" CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" new/*.deb --repo "$GITHUB_REPOSITORY" --title "vm-autoscale $version" --notes-file notes.md

  page:
    needs: release
    runs-on: ubuntu-latest
    container: debian:bookworm
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - run: apt-get update -q && apt-get install -qy --no-install-recommends apt-utils dpkg-dev gpg gpg-agent gh ca-certificates git
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - name: the packages of all releases
        # Each run rebuilds the repository from the packages of all releases.
        run: |
          mkdir -p debs
          gh api --paginate "repos/$GITHUB_REPOSITORY/releases" --jq '.[].tag_name' |
            while read -r tag; do
              gh release download "$tag" --repo "$GITHUB_REPOSITORY" --pattern '*_amd64.deb' --dir debs --skip-existing
            done
      - name: the signed repository
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          GNUPGHOME=$(mktemp -d)
          export GNUPGHOME
          printf '%s' "$SIGNING_KEY" | gpg --batch --quiet --import
          KEY=$(gpg --list-secret-keys --with-colons | awk -F: '/^fpr/ {print $10; exit}')
          KEY=$KEY URL=https://${GITHUB_REPOSITORY_OWNER}.github.io/${GITHUB_REPOSITORY#*/} \
            debian/publish site debs/*.deb
          rm -rf "$GNUPGHOME"
      - uses: actions/download-artifact@v4
        with:
          name: manual
          path: site
      - uses: actions/upload-pages-artifact@v3
        with:
          path: site
      - id: deployment
        uses: actions/deploy-pages@v4
