# Completes the command line of meshstore in fish. The binary computes the candidates.

function __meshstore_candidates
    set -l current (commandline --current-token --cut-at-cursor)
    set -l words (commandline --current-process --tokenize --cut-at-cursor) "$current"
    $words[1] __complete -- $words 2>/dev/null | string match '*'
    or __fish_complete_path "$current"
end

complete --command meshstore --no-files --arguments '(__meshstore_candidates)'
