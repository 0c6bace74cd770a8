package pve

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/core/schema"
)

// optionKind says how an option takes its value.
type optionKind int

const (
	// kindValue needs a value. If the option is repeated, the last value counts.
	kindValue optionKind = iota
	// kindList needs a value and may be repeated.
	kindList
	// kindSwitch is a boolean. Without a value it is 1.
	kindSwitch
	// kindPassword is read from the terminal if it has no value.
	kindPassword
	// kindAttached has a value only as --name=value.
	kindAttached
)

// option is one option of a command. A name that ends in "[n]" stands for a numbered family, such as net0 and net1.
type option struct {
	name  string
	kind  optionKind
	short string // a native flag's single letter
}

// optionSet holds the options of a command. It includes those that Proxmox VE has and Sauh refuses, so that an
// abbreviation means the same in both, and keeps its meaning when Sauh gains an option.
type optionSet []option

// optionsOf returns the options of a command, whose API method may be nil.
func (p pveCommand) optionsOf(m *schema.Method) optionSet {
	var set optionSet
	for name := range strings.FieldsSeq(p.options) {
		if name, isSwitch := strings.CutSuffix(name, "?"); isSwitch {
			set = set.with(option{name: name, kind: kindSwitch})
		} else {
			set = set.with(option{name: name})
		}
	}
	pvesh := p.args == pveshPath
	if m != nil {
		for _, param := range m.Params {
			// The node, and for pvesh every parameter in the path, is not an option.
			if !strings.Contains(m.Name, "{"+param.Name+"}") || !pvesh && param.Name != "node" {
				set = set.with(option{name: param.Name, kind: kindOf(param, pvesh)})
			}
		}
	}
	for _, name := range p.localOptions {
		set = set.with(option{name: name, kind: guessKind(name)})
	}
	if p.columns != nil || pvesh {
		for _, name := range []string{"human-readable", "noborder", "noheader", "output-format", "quiet"} {
			set = set.with(option{name: name, kind: guessKind(name)})
		}
	}
	return set
}

func kindOf(param *schema.Param, pvesh bool) optionKind {
	switch {
	case param.IsBool():
		return kindSwitch
	case param.List || param.TextList():
		return kindList
	case !pvesh && (param.Name == "password" || param.Name == "cipassword"):
		return kindPassword
	}
	return kindValue
}

// guessKind is the kind of an option that no schema describes.
func guessKind(name string) optionKind {
	switches := []string{
		"dryrun", "human-readable", "noborder", "noheader", "quiet", "returns", "synchronous", "verbose",
	}
	if slices.Contains(switches, name) {
		return kindSwitch
	}
	return kindValue
}

// withFlags adds the flags of a native command.
func (set optionSet) withFlags(cmd *cobra.Command) optionSet {
	cmd.InitDefaultHelpFlag()
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		o := option{name: f.Name, kind: kindList, short: f.Shorthand}
		switch {
		case f.Value.Type() == "bool":
			o.kind = kindSwitch
		case f.NoOptDefVal != "":
			o.kind = kindAttached
		}
		set = set.with(o)
	})
	return set
}

// with adds an option, unless the set has one of that name.
func (set optionSet) with(o option) optionSet {
	if slices.ContainsFunc(set, func(have option) bool { return have.name == o.name }) {
		return set
	}
	return append(set, o)
}

// find resolves a name as Perl's Getopt::Long does for Proxmox VE: letter case does not matter, and a prefix stands for
// the only option that starts with it. A name that matches nothing is returned as it is, with known false.
func (set optionSet) find(name string) (found option, known bool, err error) {
	lower := strings.ToLower(name)
	stem := strings.TrimRight(lower, "0123456789")
	var candidates []string
	for _, o := range set {
		full := strings.ToLower(o.name)
		family, numbered := strings.CutSuffix(full, "[n]")
		switch {
		case full == lower || o.short == name:
			return o, true, nil
		case numbered && stem != lower && stem == family:
			return option{name: lower, kind: o.kind}, true, nil
		case numbered && strings.HasPrefix(family, lower):
			candidates = append(candidates, "--"+family+"0", "--"+family+"1 and so on")
		case !numbered && strings.HasPrefix(full, lower):
			found, candidates = o, append(candidates, "--"+o.name)
		}
	}
	switch len(candidates) {
	case 0:
		return option{name: name, kind: kindList}, false, nil
	case 1:
		return found, true, nil
	}
	slices.Sort(candidates)
	return option{}, false, fmt.Errorf("option --%s is ambiguous: it can mean %s", name, strings.Join(candidates, ", "))
}

// commandLine is a parsed command line.
type commandLine struct {
	words   []string // the positional arguments before --
	rest    []string // the arguments after --
	options url.Values
	prompts []string // passwords that were named without a value
	// switches are the boolean options that took the following word as their value.
	switches []switchValue
}

type switchValue struct {
	name, word string
	position   int // among the positional arguments
}

// withMinArgs returns the line with at least n positional arguments where possible, by reinterpreting the values of
// boolean options as arguments. In "osd destroy --cleanup 1", the 1 is the OSD.
func (line commandLine) withMinArgs(n int) commandLine {
	for _, s := range slices.Backward(line.switches) {
		if len(line.words)+len(line.rest) < n {
			line.words = slices.Insert(line.words, s.position, s.word)
			line.options.Set(s.name, "1")
		}
	}
	return line
}

// missingValueError is the error for an option that ends the command line and needs a value.
type missingValueError struct {
	name  string
	known bool
}

func (e missingValueError) Error() string { return "--" + e.name + " needs a value" }

// splitOption splits --name, --name=value and their forms with one dash. A word such as -1G is not an option.
func splitOption(arg string) (name, value string, given, ok bool) {
	name, value, given = strings.Cut(strings.TrimPrefix(strings.TrimPrefix(arg, "-"), "-"), "=")
	return name, value, given, strings.HasPrefix(arg, "-") && name != "" && (name[0] < '0' || name[0] > '9')
}

// parse reads a command line, in which options and positional arguments may be mixed. renamed maps other spellings
// to the names of the set.
func (set optionSet) parse(args []string, renamed map[string]string) (commandLine, error) {
	line := commandLine{options: url.Values{}}
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if arg == "--" {
			line.rest = args
			break
		}
		name, value, given, ok := splitOption(arg)
		if !ok {
			line.words = append(line.words, arg)
			continue
		}
		o, known, err := set.find(cmp.Or(renamed[strings.ToLower(name)], name))
		if err != nil {
			return line, err
		}
		if !known && guessKind(name) == kindSwitch {
			o.kind = kindSwitch
		}
		if !given && set.takesNext(o, args) {
			if len(args) == 0 {
				return line, missingValueError{o.name, known}
			}
			value, args, given = args[0], args[1:], true
			if o.kind == kindSwitch {
				line.switches = append(line.switches, switchValue{o.name, value, len(line.words)})
			}
		}
		switch {
		case o.kind == kindList:
			line.options.Add(o.name, value)
		case o.kind == kindSwitch:
			line.options.Set(o.name, cmp.Or(pveBool(value), "1"))
		case o.kind == kindPassword && !given:
			line.prompts = append(line.prompts, o.name)
		default:
			line.options.Set(o.name, value)
		}
	}
	return line, nil
}

// takesNext reports whether the first of the following arguments is the value of an option.
func (set optionSet) takesNext(o option, next []string) bool {
	switch o.kind {
	case kindSwitch:
		return len(next) > 0 && slices.Contains([]string{"0", "1", ""}, pveBool(next[0]))
	case kindPassword:
		if len(next) == 0 || next[0] == "--" {
			return false
		}
		name, _, _, isOption := splitOption(next[0])
		if !isOption {
			return true
		}
		_, known, _ := set.find(name)
		return !known // a password may start with a dash
	case kindAttached:
		return false
	case kindValue, kindList:
	}
	return true
}
