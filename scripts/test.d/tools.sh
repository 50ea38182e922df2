# shellcheck shell=bash
# The tools that checks need beside Rust: how to find each, and how to install it. Expects `root`, `target` and `die`.
# shellcheck disable=SC2154 # those variables

# Tools in pinned versions go here, so that they change nothing else on the machine.
tools=$target/tools
PATH=$PATH:$tools/prometheus/usr/bin:$tools/minio/bin:/usr/sbin:/sbin

playwright='playwright-core@1.66.1'
python_libraries='httpx==0.29.0 pytest==9.2.0'
# The scenarios compare a node's schemas with these. Neither client depends on them.
pydantic='pydantic==2.14.4 email-validator==2.4.0'
zod='zod@4.7.4'
declare -A pinned=(
  [python-linters]="ruff==0.17.8 mypy==2.5.0 $python_libraries"
  [openapi-tools]="schemathesis==4.32.5 openapi-python-client==0.29.1"
  [javascript-linters]="eslint@10.17.0 @eslint/js@10.0.1 globals@17.16.0 typescript@7.1.2 @types/node@26.6.13 $playwright"
  [playwright]=$playwright
  # Apart, because typescript-eslint needs the compiler's interface of version 6.
  [typescript-linters]="eslint@10.17.0 @eslint/js@10.0.1 typescript@6.0.3 typescript-eslint@8.80.0"
)
semver_checks_version=0.51.0

# The oldest version of each language's tool. Debian's packages are older, so the user installs these.
declare -A version_min=([python3]=3.15 [node]=26 [go]=1.27 [javac]=25 [mvn]=3.10)

is_new_enough() {
  local option=--version version
  [ "$1" != go ] || option=version
  version=$("$1" "$option" | grep -oE '[0-9]+(\.[0-9]+)*' | sed -n 1p)
  printf '%s\n' "${version_min[$1]}" "$version" | sort --version-sort --check
}

# Prints the Debian package of a tool. Fails for those that `install_tool` gets elsewhere.
debian_package() {
  case $1 in
    cargo | cargo-* | rustfmt | clippy | nightly | prometheus | minio | kafka-clients | git-history) return 1 ;;
    python3 | python3-venv | node | npm | go | gofmt | javac | mvn) return 1 ;;
    cc | c++ | make) echo build-essential ;;
    ip) echo iproute2 ;;
    mkfs.ext4) echo e2fsprogs ;;
    nft) echo nftables ;;
    readelf) echo binutils ;;
    systemd-analyze) echo systemd ;;
    *) [ -z "${pinned[$1]:-}" ] && echo "$1" ;;
  esac
}

has_tool() {
  case $1 in
    rustfmt) cargo fmt --version ;;
    clippy) cargo clippy --version ;;
    nightly) RUSTUP_AUTO_INSTALL=0 cargo +nightly --version ;;
    cargo-semver-checks) [ "$(cargo semver-checks --version)" = "$1 $semver_checks_version" ] ;;
    python3 | node | go | javac | mvn) is_new_enough "$1" ;;
    python3-venv) python3 -c 'import ensurepip, venv' ;;
    prometheus) command -v prometheus && command -v promtool ;;
    postgresql) [ -x "$(pg_config --bindir)/postgres" ] ;;
    kafka-clients) [ -f "$target/clients/installed" ] ;;
    git-history) git -C "$root" rev-parse --verify "$newest_release^{commit}" ;;
    *) if [ -n "${pinned[$1]:-}" ]; then [ "$(cat "$tools/$1/installed")" = "${pinned[$1]}" ]; else command -v "$1"; fi ;;
  esac >/dev/null 2>&1
}

missing_tools() {
  local tool
  for tool; do has_tool "$tool" || echo "$tool"; done
}

# need TOOL..: names all that are missing, and exits if there are any. Installs nothing.
need() {
  local tool source list=""
  for tool in $(missing_tools "$@"); do
    case $tool in
      cargo) source="install Rust from https://rustup.rs" ;;
      python3 | node | go | javac | mvn) source="install version ${version_min[$tool]} or later" ;;
      python3-venv | npm | gofmt) source="it comes with its language" ;;
      git-history) source="use a full clone; a shallow one needs 'git fetch --unshallow'" ;;
      minio) source="put it on the PATH, or install micromamba and run '${install_command:-scripts/test --install clients}'" ;;
      *) source="apt-get install $(debian_package "$tool")" || source=${install_command:-scripts/test --install --no-run all} ;;
    esac
    list+=$(printf '\n  %-20s %s' "$tool" "$source")
  done
  [ -z "$list" ] || die "these tools are missing:$list"
}

apt_get() {
  local as_root=()
  [ "$EUID" = 0 ] || as_root=(sudo)
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300 "$@" >/dev/null
}

install_tool() {
  local folder=$tools/$1 wanted
  read -ra wanted <<<"${pinned[$1]:-}"
  case $1 in
    rustfmt | clippy) rustup component add "$1" ;;
    nightly) rustup toolchain install --profile minimal nightly ;;
    cargo-fuzz) cargo_install "$1" ;;
    cargo-semver-checks) cargo_install "$1@$semver_checks_version" ;;
    python-linters | openapi-tools)
      python3 -m venv --clear "$folder" && "$folder/bin/pip" install --quiet --no-compile --disable-pip-version-check "${wanted[@]}" ;;
    javascript-linters | playwright | typescript-linters)
      mkdir -p "$folder" && npm install --prefix "$folder" --loglevel error --no-audit --no-fund --save-exact "${wanted[@]}" ;;
    # Only unpacked, because installing it would start a service.
    prometheus)
      mkdir -p "$folder" && (cd "$folder" && { apt-get -qq download "$1" || { apt_get update && apt-get -qq download "$1"; }; } &&
        dpkg-deb -x ./*.deb . && rm ./*.deb) ;;
    minio) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge minio-server ;;
    kafka-clients) "$root/scripts/clients" --install --no-slow && touch "$target/clients/installed" ;;
  esac || return
  [ ${#wanted[@]} = 0 ] || echo "${wanted[*]}" >"$folder/installed"
}

# An optimized build takes far longer than it saves, and cargo-semver-checks asks for one even with `--debug`.
cargo_install() {
  CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CARGO_INCREMENTAL=0 \
    cargo install --quiet --locked --debug --config 'profile.dev.package."*".opt-level=0' "$1"
}

# install_tools TOOL..: those that are missing. Goes on after a failure, so that `need` can name all that are left.
install_tools() {
  local tool package wanted=() others=()
  for tool in $(missing_tools "$@"); do
    if package=$(debian_package "$tool"); then wanted+=("$package"); else others+=("$tool"); fi
  done
  if [ ${#wanted[@]} != 0 ]; then
    echo "installing ${wanted[*]}"
    { apt_get update && apt_get install -y --no-install-recommends "${wanted[@]}"; } || echo "could not install ${wanted[*]}" >&2
  fi
  for tool in "${others[@]}"; do
    echo "installing $tool"
    install_tool "$tool" || echo "could not install $tool" >&2
  done
}

# Installs the clients for Python and TypeScript from their packages into FOLDER, as a user would: `venv` and `node_modules`.
install_clients() {
  local libraries
  read -ra libraries <<<"$python_libraries $pydantic"
  "$root/scripts/package" --clients --out "$1" >/dev/null
  python3 -m venv "$1/venv"
  "$1/venv/bin/pip" install --quiet --disable-pip-version-check "$1"/*.whl "${libraries[@]}"
  npm install --prefix "$1" --silent --no-audit --no-fund "$1"/*.tgz "$playwright" "$zod"
}
