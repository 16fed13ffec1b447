#compdef meshstore
# Completes the command line of meshstore in zsh. The binary computes the candidates.

_meshstore() {
  local -a candidates
  candidates=(${(f)"$($words[1] __complete -- "${(@Q)words[1,CURRENT]}" 2>/dev/null)"})
  # _describe separates a candidate from its description by a colon.
  candidates=("${(@)${(@)candidates//:/\\:}/$'\t'/:}")
  _describe meshstore candidates || _files
}

# zsh either loads this file from fpath, to complete a line, or sources it.
if [[ $funcstack[1] == _meshstore ]]; then
  _meshstore "$@"
else
  compdef _meshstore meshstore
fi
