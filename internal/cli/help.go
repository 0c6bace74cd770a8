package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// flagProblem says what a flag takes; pflag's own words are those of Go's parsers.
func flagProblem(cmd *cobra.Command, err error) string {
	if name, unknown := strings.CutPrefix(err.Error(), "unknown flag: --"); unknown {
		return command.UnknownFlag(cmd, name)
	}
	var value, flag string
	if _, other := fmt.Sscanf(err.Error(), "invalid argument %q for %q flag:", &value, &flag); other != nil {
		return err.Error()
	}
	_, name, _ := strings.Cut(flag, "--") // "--nodes", or "-o, --output"
	f := cmd.Flags().Lookup(name)
	if f == nil {
		return err.Error()
	}
	takes := map[string]string{
		"int": "an integer", "int64": "an integer", "uint64": "a non-negative integer", "uint16": "a port from 1 to 65535",
		"duration": "a duration such as 90s, 10m or 2h", "bool": "true or false",
	}[f.Value.Type()]
	if takes == "" {
		return err.Error()
	}
	return fmt.Sprintf("--%s must be %s, not %q", name, takes, value)
}

// sameVerbs lets every noun be made, deleted and listed by the words that others have for it. Where a noun has two of them they mean different things.
func sameVerbs(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		sameVerbs(sub)
	}
	if !cmd.HasParent() || cmd.Name() == "cluster" { // to add something to a cluster is not to make one
		return
	}
	for _, verbs := range [][]string{{"create", "add"}, {"remove", "delete", "destroy"}, {"list", "ls"}} {
		var have []*cobra.Command
		for _, sub := range cmd.Commands() {
			if slices.Contains(verbs, sub.Name()) {
				have = append(have, sub)
			}
		}
		if len(have) == 1 {
			have[0].Aliases = append(have[0].Aliases, slices.DeleteFunc(verbs, func(v string) bool { return v == have[0].Name() })...)
		}
	}
}

// refuseUnknown makes every group below cmd refuse a command that it does not have; cobra alone would print its help and be content.
func refuseUnknown(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		refuseUnknown(sub)
	}
	if !cmd.HasSubCommands() || cmd.Runnable() {
		return
	}
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0 && args[0] == "help": // 'qm help start'
			return explain(cmd, args[1:])
		case len(args) > 0:
			return noCommand(cmd, args[0])
		}
		return cmd.Help()
	}
}

func noCommand(group *cobra.Command, name string) error {
	meant := further(group, name)
	if meant == nil {
		meant = command.SimilarCommands(group, name)
	}
	for i, m := range meant {
		meant[i] = "'" + group.CommandPath() + " " + m + "'"
	}
	return command.UsageError(group, "unknown command '%s %s'%s", group.CommandPath(), name, command.Suggest(meant))
}

// further are the commands of that very name one noun further: 'vm disk resize' for 'vm resize'.
func further(group *cobra.Command, name string) (meant []string) {
	for _, sub := range group.Commands() {
		for _, cmd := range sub.Commands() {
			if cmd.Name() == name && !sub.Hidden && !cmd.Hidden {
				meant = append(meant, sub.Name()+" "+name)
			}
		}
	}
	return meant
}

// helpCommand is `sauh help`; cobra's own is content with what is no command.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [COMMAND]", Short: "Show help for a command", Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error { return explain(cmd.Root(), args) },
	}
}

// explain prints the help of a command below group.
func explain(group *cobra.Command, args []string) error {
	about, rest, err := group.Find(args)
	if err != nil || len(rest) > 0 {
		return noCommand(about, append(rest, args...)[0])
	}
	about.InitDefaultHelpFlag()
	return about.Help()
}
