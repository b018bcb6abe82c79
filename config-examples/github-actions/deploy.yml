# Deploys the main branch to staging, tags to production, and a preview for each pull request.
# Copy it to .github/workflows/. docs/guides/environments.md lists the variables and secrets that it needs.
name: deploy

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
    types: [opened, synchronize, reopened, closed]

permissions:
  contents: read

env:
  MILL_ADDR: ${{ vars.MILL_ADDR }}
  MILL_RELEASE_URL: ${{ vars.MILL_RELEASE_URL }}

# The jobs of one pull request run in turn, so that a late deploy doesn't bring a closed preview back.
# So do those of all tags, which share production.
concurrency: deploy-${{ github.event.number || github.ref_type }}

defaults:
  run:
    shell: bash

jobs:
  deploy:
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    environment: ${{ github.ref_type == 'tag' && 'production' || 'staging' }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      # GitHub doesn't start waiting jobs in their order.
      - name: Refuse a tag that a later one contains
        if: github.ref_type == 'tag'
        run: test "$(git tag --list 'v*' --contains HEAD)" = "$(git tag --list 'v*' --points-at HEAD)"
      - name: Install Mill
        run: curl --fail --silent --show-error --location "$MILL_RELEASE_URL/install.sh" | sudo sh
      - name: Deploy
        env:
          MILL_TOKEN: ${{ secrets.MILL_TOKEN }}
          TARGET: ${{ github.ref_type == 'tag' && 'production' || 'staging' }}
        run: mill up --env "$TARGET"

  preview:
    # Pull requests from forks and from Dependabot get no secrets.
    if: >-
      github.event_name == 'pull_request'
      && github.event.pull_request.head.repo.full_name == github.repository
      && github.event.pull_request.user.login != 'dependabot[bot]'
    runs-on: ubuntu-24.04
    env:
      PREVIEW: pr-${{ github.event.number }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Mill
        run: curl --fail --silent --show-error --location "$MILL_RELEASE_URL/install.sh" | sudo sh
      - name: Deploy the preview
        if: github.event.action != 'closed'
        env:
          MILL_TOKEN: ${{ secrets.MILL_PREVIEW_TOKEN }}
        run: |
          mill up --env "$PREVIEW" --like staging --expires 7d --json | tee "$RUNNER_TEMP/up.json"
          echo "Preview: $(tail -n 1 "$RUNNER_TEMP/up.json" | jq --raw-output .url)" >> "$GITHUB_STEP_SUMMARY"
      - name: Delete the preview
        if: github.event.action == 'closed'
        env:
          MILL_TOKEN: ${{ secrets.MILL_PREVIEW_TOKEN }}
        run: mill down --env "$PREVIEW" --purge --yes
