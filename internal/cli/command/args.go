package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Group returns a command that only has subcommands.
func Group(use, short, example string, sub ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Example: example}
	cmd.AddCommand(sub...)
	return cmd
}

// UsageError returns an error that refers the user to the help of cmd.
func UsageError(cmd *cobra.Command, format string, args ...any) error {
	return fmt.Errorf("%s; see '%s --help'", fmt.Sprintf(format, args...), cmd.CommandPath())
}

// Args requires exactly the named arguments.
func Args(names ...string) cobra.PositionalArgs {
	return OptionalArgs(len(names), names...)
}

// ArgsWithTarget is [Args] for a command that takes its target node as --to. It points users who pass the node as a
// second argument to the flag.
func ArgsWithTarget(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 && !cmd.Flags().Changed("to") {
			return UsageError(cmd, "%s takes the node as a flag: --to %s", cmd.CommandPath(), args[1])
		}
		return Args(what)(cmd, args)
	}
}

// OptionalArgs requires the first n of the named arguments; the rest are optional.
func OptionalArgs(n int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < n:
			return UsageError(cmd, "%s needs %s", cmd.CommandPath(), strings.Join(names[len(args):n], " and "))
		case slices.Contains(args, ""):
			return UsageError(cmd, "%s needs %s; arguments must not be empty",
				cmd.CommandPath(), strings.Join(names, " and "))
		case len(args) > len(names):
			return UsageError(cmd, "%s does not take the argument %q", cmd.CommandPath(), args[len(names)])
		}
		return nil
	}
}

// SimilarCommands returns the subcommands of group whose names are close to name: one wrong letter in a short name, two
// in a longer one.
func SimilarCommands(group *cobra.Command, name string) []string {
	group.SuggestionsMinimumDistance = min((len(name)-1)/2, 2)
	return group.SuggestionsFor(name)
}

// Suggest returns the clause that appends suggestions to an error message, or "" if there are none or more than three.
func Suggest(suggestions []string) string {
	if len(suggestions) == 0 || len(suggestions) > 3 {
		return ""
	}
	return ", perhaps you meant " + strings.Join(suggestions, " or ")
}

// similarNames returns the names that are close to name, each with a prefix.
func similarNames(names []string, name, prefix string) []string {
	group := &cobra.Command{} // cobra only compares command names
	for _, n := range names {
		group.AddCommand(&cobra.Command{Use: n, Run: func(*cobra.Command, []string) {}})
	}
	suggestions := SimilarCommands(group, name)
	for i, m := range suggestions {
		suggestions[i] = prefix + m
	}
	return suggestions
}

// UnknownFlag describes a flag that cmd does not have, and suggests similar ones.
func UnknownFlag(cmd *cobra.Command, name string) string {
	var flags []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			flags = append(flags, f.Name)
		}
	})
	return "unknown flag: --" + name + Suggest(similarNames(flags, name, "--"))
}
