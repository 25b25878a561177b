# bash completion for vm-autoscale. The program itself answers, so that VM numbers, profiles and channels are current.
_vm_autoscale() {
    local i word words=() prefix= line
    # bash splits --option=value into three words; the program takes it as one.
    for ((i = 0; i <= COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        if ((${#words[@]})) && [[ ${words[-1]} == --* && ($word == "=" || ${words[-1]} == *=) ]]; then
            words[-1]+=$word
        else
            words+=("$word")
        fi
    done
    # bash replaces only the text after the "=".
    [[ ${words[-1]} == --*=* && $COMP_WORDBREAKS == *=* ]] && prefix=${words[-1]%%=*}=

    COMPREPLY=()
    while IFS= read -r line; do
        line=${line%%$'\t'*}
        COMPREPLY+=("${line#"$prefix"}")
    done < <(command vm-autoscale __complete "$((${#words[@]} - 1))" -- "${words[@]}" 2>/dev/null)

    # A file name may need quotes. No space follows a directory.
    local IFS=
    [[ "${COMPREPLY[*]}" == *[!a-zA-Z0-9_.,:=+-]* ]] && compopt -o filenames
    [[ ${#COMPREPLY[@]} -eq 1 && ${COMPREPLY[0]} == */ ]] && compopt -o nospace
    return 0
}
complete -o nosort -F _vm_autoscale vm-autoscale
