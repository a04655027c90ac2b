package clidoc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// Shells lists what Completion knows.
func Shells() []string { return []string{"bash", "fish", "zsh"} }

// Completion is the script that makes a shell complete verbs and flags; ok is false for an unknown shell. For nodes and groups it calls
// the verb "names", with the --config and --context of the line.
func Completion(app *cli.App, shell string) (script []byte, ok bool) {
	root := treeOf(app)
	switch shell {
	case "bash":
		return bash(app.Name, root), true
	case "zsh":
		return zsh(app.Name, root), true
	case "fish":
		return fish(app.Name, root), true
	}
	return nil, false
}

// spoken are the flags that may stand behind a verb: its own and the global ones.
func spoken(root, v verb) []option {
	if len(v.path) == 0 {
		return root.flags
	}
	return append(slices.Clone(v.flags), root.flags...)
}

func flagWords(of []option) []string {
	out := []string{"--help"}
	for _, o := range of {
		for _, n := range o.names {
			out = append(out, dashed(n))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// kindOf says what a placeholder, or a verb's first argument, stands for: files, nodes, groups, or empty for anything else.
func kindOf(placeholder string) string {
	first, _, _ := strings.Cut(placeholder, " ")
	switch strings.Trim(first, "[]") {
	case "FILE", "DIR", "SOCKET", "PATH":
		return "files"
	case "NODE":
		return "nodes"
	case "G", "GROUP":
		return "groups"
	}
	return ""
}

// takers are the flags whose next word is a value of a kind; empty: of any.
func takers(root verb, kind string) (out []string) {
	root.walk(func(v verb) {
		for _, o := range v.flags {
			for _, n := range o.names {
				if o.value != "" && (kind == "" || kindOf(o.value) == kind) {
					out = append(out, dashed(n))
				}
			}
		}
	})
	slices.Sort(out)
	return slices.Compact(out)
}

// patterns are what the scripts of bash and zsh are filled with.
func patterns(program string, root verb) []any {
	return []any{program, caseOf(takers(root, "")), caseOf(paths(root)), caseOf(takers(root, "files")), caseOf(takers(root, "nodes")), caseOf(takers(root, "groups"))}
}

func paths(root verb) []string {
	var out []string
	root.walk(func(v verb) {
		if len(v.path) > 0 {
			out = append(out, strings.Join(v.path, " "))
		}
	})
	return out
}

func childNames(v verb) []string {
	var out []string
	for _, c := range v.children {
		out = append(out, c.name())
	}
	return out
}

// caseOf lists words as the pattern of a shell's case.
func caseOf(words []string) string {
	quoted := make([]string, 0, len(words))
	for _, w := range words {
		quoted = append(quoted, quote(w))
	}
	return strings.Join(quoted, "|")
}

// quote is a word that no shell looks into.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

func bash(program string, root verb) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, `# Completion of %[1]s for bash, made from its verbs.
_%[1]s_names() {
    local name
    while read -r name; do
        [[ $name == "$cur"* ]] && COMPREPLY+=("$name")
    done < <("${COMP_WORDS[0]}" "${where[@]}" names "$1" 2>/dev/null)
    return 0
}
_%[1]s() {
    local cur=${COMP_WORDS[COMP_CWORD]} prev=${COMP_WORDS[COMP_CWORD-1]} path= word i where=()
    for ((i = 1; i < COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        case $word in
            --config|--context) [[ ${COMP_WORDS[i+1]} == = ]] && ((i++)); where+=("$word" "${COMP_WORDS[++i]}"); continue ;;
            %[2]s) ((i++)); continue ;;
            -*) continue ;;
        esac
        case "${path:+$path }$word" in
            %[3]s) path="${path:+$path }$word" ;;
        esac
    done
    COMPREPLY=()
    case $prev in
        --output|-o) COMPREPLY=($(compgen -W 'table json yaml' -- "$cur")); return ;;
        %[4]s) COMPREPLY=($(compgen -f -- "$cur")); return ;;
        --color) COMPREPLY=($(compgen -W 'auto always never' -- "$cur")); return ;;
        %[5]s) _%[1]s_names nodes; return ;;
        %[6]s) _%[1]s_names groups; return ;;
        %[2]s) return ;;
    esac
    local kind= verbs= flags=
    case $path in
`, patterns(program, root)...)
	root.walk(func(v verb) {
		fmt.Fprintf(&b, "        %s) kind=%s verbs=%s flags=%s ;;\n", quote(strings.Join(v.path, " ")), kindOf(v.argsUsage), quote(strings.Join(childNames(v), " ")), quote(strings.Join(flagWords(spoken(root, v)), " ")))
	})
	fmt.Fprintf(&b, `    esac
    case $cur:$kind in
        -*) COMPREPLY=($(compgen -W "$flags" -- "$cur")) ;;
        *:files) COMPREPLY=($(compgen -f -- "$cur")) ;;
        *:nodes|*:groups) _%[1]s_names "$kind" ;;
        *) COMPREPLY=($(compgen -W "$verbs" -- "$cur")) ;;
    esac
}
complete -o filenames -F _%[1]s %[1]s
`, program)
	return []byte(b.String())
}

func zsh(program string, root verb) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, `#compdef %[1]s
# Completion of %[1]s for zsh, made from its verbs.
_%[1]s_names() {
    compadd -- ${(f)"$(${words[1]} $where names $1 2>/dev/null)"}
}
_%[1]s() {
    local cur=${words[CURRENT]} prev=${words[CURRENT-1]} at='' kind word i
    local -a where
    for ((i = 2; i < CURRENT; i++)); do
        word=${words[i]}
        case $word in
            (--config|--context) ((i++)); where+=($word ${words[i]}); continue ;;
            (--config=*|--context=*) where+=($word); continue ;;
            (%[2]s) ((i++)); continue ;;
            (-*) continue ;;
        esac
        case "${at:+$at }$word" in
            (%[3]s) at="${at:+$at }$word" ;;
        esac
    done
    case $prev in
        (--output|-o) compadd table json yaml; return ;;
        (%[4]s) _files; return ;;
        (--color) compadd auto always never; return ;;
        (%[5]s) _%[1]s_names nodes; return ;;
        (%[6]s) _%[1]s_names groups; return ;;
        (%[2]s) return ;;
    esac
    local -a verbs flags
    case $at in
`, patterns(program, root)...)
	root.walk(func(v verb) {
		verbs := make([]string, 0, len(v.children))
		for _, c := range v.children {
			verbs = append(verbs, quote(c.name()+":"+c.usage))
		}
		fmt.Fprintf(&b, "        (%s) kind=%s verbs=(%s) flags=(%s) ;;\n", quote(strings.Join(v.path, " ")), kindOf(v.argsUsage), strings.Join(verbs, " "), strings.Join(flagWords(spoken(root, v)), " "))
	})
	fmt.Fprintf(&b, `    esac
    if [[ $cur == -* ]]; then
        compadd -a flags
    elif (( ${#verbs} )); then
        _describe verb verbs
    elif [[ $kind == files ]]; then
        _files
    elif [[ -n $kind ]]; then
        _%[1]s_names $kind
    fi
}
if [[ $funcstack[1] == _%[1]s ]]; then
    _%[1]s "$@"
else
    compdef _%[1]s %[1]s
fi
`, program)
	return []byte(b.String())
}

func fish(program string, root verb) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, `# Completion of %[1]s for fish, made from its verbs.
function __%[1]s_path
    set -l path
    set -l skip 0
    for word in (commandline -opc)[2..-1]
        if test $skip = 1
            set skip 0
        else if contains -- $word %[2]s
            set skip 1
        else if contains -- (string join -- ' ' $path $word) %[3]s
            set path $path $word
        end
    end
    string join -- ' ' $path
end
function __%[1]s_at
    set -l path (__%[1]s_path)
    test "$path" = "$argv"
end
function __%[1]s_names
    set -l line (commandline -opc)
    $line[1] (string match -ar -- '--con(?:fig|text)[ =]\S+' "$line" | string replace ' ' =) names $argv 2>/dev/null
end
complete -c %[1]s -f
`, program, strings.Join(takers(root, ""), " "), strings.ReplaceAll(caseOf(paths(root)), "|", " "))
	root.walk(func(v verb) {
		at := "'__" + program + `_at "` + strings.Join(v.path, " ") + `"'`
		for _, c := range v.children {
			fmt.Fprintf(&b, "complete -c %s -n %s -a %s -d %s\n", program, at, quote(c.name()), quote(c.usage))
		}
		if kindOf(v.argsUsage) != "" {
			fmt.Fprintf(&b, "complete -c %s -n %s%s\n", program, at, fishValues(program, v.argsUsage))
		}
		for _, o := range spoken(root, v) {
			fmt.Fprintf(&b, "complete -c %s -n %s", program, at)
			for _, n := range o.names {
				if len(n) == 1 {
					b.WriteString(" -s " + n)
				} else {
					b.WriteString(" -l " + n)
				}
			}
			switch {
			case o.names[0] == "output":
				b.WriteString(" -x -a 'table json yaml'")
			case o.names[0] == "color":
				b.WriteString(" -x -a 'auto always never'")
			case o.value != "":
				b.WriteString(" -r" + fishValues(program, o.value))
			}
			fmt.Fprintf(&b, " -d %s\n", quote(o.usage))
		}
	})
	return []byte(b.String())
}

func fishValues(program, placeholder string) string {
	switch kind := kindOf(placeholder); kind {
	case "":
		return " -f"
	case "files":
		return " -F"
	default:
		return fmt.Sprintf(" -f -a '(__%s_names %s)'", program, kind)
	}
}
