# Completes the command line of meshstore in bash. The binary computes the candidates.

_meshstore() {
  # COMP_WORDS is also split at ':' and '=', which would break up an address.
  local line=${COMP_LINE:0:COMP_POINT} words candidate
  read -ra words <<<"$line"
  [[ $line == *[[:space:]] ]] && words+=('')
  # bash replaces only $2, the part of the last word after such a character.
  local kept=${words[${#words[@]} - 1]%"$2"}
  COMPREPLY=()
  while IFS=$'\t' read -r candidate _; do
    COMPREPLY+=("${candidate#"$kept"}")
  done < <("$1" __complete -- "${words[@]}" 2>/dev/null)
}

complete -o bashdefault -o default -F _meshstore meshstore
