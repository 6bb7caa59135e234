#!/bin/bash
# notices.sh PACKAGE TARGET: prints the licences and notices of other people's crates that a package of the current workspace links.
set -euo pipefail
package=$1 target=$2

manifests=$(cargo metadata --locked --format-version 1 --filter-platform "$target" | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
# Only our own crates have a path after their version.
crates=$(cargo tree --locked -p "$package" --target "$target" --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
    sed '/ (\//d; s/ (\*)$//' | sort -u)

echo "$package contains the crates below. LICENSE-RUST.html covers Rust's standard library."

declare -A first_with_text
while read -r name version licence; do
    printf '\n======== %s %s: %s\n' "$name" "$version" "$licence"
    manifest=$(grep -F "/$name-${version#v}/Cargo.toml" <<<"$manifests")
    folder=${manifest%/*}

    # Subfolders have the notices of bundled code.
    mapfile -t files < <(find "$folder" -type f -regextype posix-extended \
        -iregex '.*/(licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' -printf '%P\n' | sort)
    if [ ${#files[@]} = 0 ]; then
        if ! [[ $licence =~ ^(MIT\ OR\ )?Apache-2.0(\ OR\ MIT)?$ ]]; then
            echo "notices: $name $version has no file with the text of its licence, $licence; use a version that has one, or another crate" >&2
            exit 1
        fi
        printf '\nIt is used under Apache-2.0, whose text is in LICENSE-APACHE.\n'
    fi

    for file in "${files[@]}"; do
        printf '\n-------- %s\n\n' "$file"
        hash=$(sha256sum <"$folder/$file")
        if [ -n "${first_with_text[$hash]:-}" ]; then
            echo "The text is that of ${first_with_text[$hash]}."
        else
            first_with_text[$hash]="$file of $name $version"
            cat "$folder/$file"
        fi
    done
done <<<"$crates"
