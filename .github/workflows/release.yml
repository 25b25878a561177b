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
  version:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Cargo.toml, debian/changelog, CHANGELOG.md and the tag agree
        run: .ci/version "$GITHUB_REF_NAME"
      - name: the goals on public traces are not checked here
        run: |
          echo "::warning::The runners lack the public traces. Only '.ci/run full' before the tag checks their goals (RELEASING.md)."

  # The parts of `.ci/run full`, except `traces`.
  checks:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        part: [gate, end-to-end, slow, bounds, servers, kills, guests, kvm, package, fuzz]
    runs-on: ubuntu-latest
    container:
      image: rust:1-bookworm
      options: --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$PWD"
      # The container's disk is an overlay, which cannot be the upper layer of the tests' roots.
      - run: TMPDIR=$RUNNER_TEMP ROOTS=$PWD/target/debian-roots .ci/run ${{ matrix.part }}
      - uses: actions/upload-artifact@v4
        if: matrix.part == 'package'
        with:
          name: deb
          path: target/package-tests/vm-autoscale_*_amd64.deb
          if-no-files-found: error

  # The 1,000 days take more than an hour of CPU time.
  twin:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        seed: [100001, 100251, 100501, 100751]
    runs-on: ubuntu-latest
    container: rust:1-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: TWIN_SEED=${{ matrix.seed }} TWIN_DAYS=250 .ci/run twin

  manual:
    runs-on: ubuntu-latest
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked mdbook@0.5.4
      - run: docs/site/build
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: target/manual
          if-no-files-found: error

  # A job of its own: the environment of the page refuses tags until it has a rule for them.
  release:
    needs: [checks, twin, manual]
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
