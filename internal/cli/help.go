package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// flagProblem describes the value that a flag expects. pflag would print the errors of Go's parsers.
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
		"int": "an integer", "int64": "an integer", "uint64": "a non-negative integer",
		"uint16":   "a port from 1 to 65535",
		"duration": "a duration such as 90s, 10m or 2h", "bool": "true or false",
	}[f.Value.Type()]
	if takes == "" {
		return err.Error()
	}
	return fmt.Sprintf("--%s must be %s, not %q", name, takes, value)
}

// addVerbAliases adds the common synonyms of create, remove and list as aliases. It skips a group that has two synonyms
// as commands, because they then have different meanings.
func addVerbAliases(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		addVerbAliases(sub)
	}
	if !cmd.HasParent() || cmd.Name() == "cluster" { // "cluster add" would not mean "cluster create"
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
			have[0].Aliases = append(have[0].Aliases, slices.DeleteFunc(verbs, func(v string) bool {
				return v == have[0].Name()
			})...)
		}
	}
}

// rejectUnknownCommands makes every group below cmd reject unknown subcommands. By default, cobra prints the help and
// succeeds.
func rejectUnknownCommands(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		rejectUnknownCommands(sub)
	}
	if !cmd.HasSubCommands() || cmd.Runnable() {
		return
	}
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0 && args[0] == "help": // 'qm help start'
			return showHelp(cmd, args[1:])
		case len(args) > 0:
			return unknownCommandError(cmd, args[0])
		}
		return cmd.Help()
	}
}

func unknownCommandError(group *cobra.Command, name string) error {
	suggestions := nestedCommands(group, name)
	if suggestions == nil {
		suggestions = command.SimilarCommands(group, name)
	}
	for i, m := range suggestions {
		suggestions[i] = "'" + group.CommandPath() + " " + m + "'"
	}
	return command.UsageError(group, "unknown command '%s %s'%s",
		group.CommandPath(), name, command.Suggest(suggestions))
}

// nestedCommands returns the commands with that name one level deeper: 'vm disk resize' for 'vm resize'.
func nestedCommands(group *cobra.Command, name string) (suggestions []string) {
	for _, sub := range group.Commands() {
		for _, cmd := range sub.Commands() {
			if cmd.Name() == name && !sub.Hidden && !cmd.Hidden {
				suggestions = append(suggestions, sub.Name()+" "+name)
			}
		}
	}
	return suggestions
}

// helpCommand returns `sauh help`. Unlike cobra's default, it fails for an unknown command.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [COMMAND]", Short: "Show help for a command", Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error { return showHelp(cmd.Root(), args) },
	}
}

// showHelp prints the help of a command below group.
func showHelp(group *cobra.Command, args []string) error {
	topic, rest, err := group.Find(args)
	if err != nil || len(rest) > 0 {
		return unknownCommandError(topic, append(rest, args...)[0])
	}
	topic.InitDefaultHelpFlag()
	return topic.Help()
}
