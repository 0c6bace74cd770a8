package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/pve"
)

func completionCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "completion bash|zsh|fish", Short: "Generate a shell completion script",
		Long: "The script completes commands and the names of guests, nodes and storages. Names are only completed\n" +
			"while the agent is reachable. Bash requires the bash-completion package.",
		Example: "  sauh completion bash >/usr/share/bash-completion/completions/sauh\n" +
			"  sauh completion zsh >/usr/local/share/zsh/site-functions/_sauh\n" +
			"  sauh completion fish >~/.config/fish/completions/sauh.fish\n  . <(sauh completion bash)    # current " +
			"shell only",
		Args: command.Args("bash|zsh|fish"),
		RunE: func(cmd *cobra.Command, args []string) error {
			scripts := map[string]func(io.Writer) error{
				"bash": func(w io.Writer) error {
					if err := cmd.Root().GenBashCompletionV2(w, true); err != nil {
						return err
					}
					// Also complete under the names of the Proxmox VE tools, which are symlinks to sauh.
					_, err := fmt.Fprintf(w, "complete -o default -F __start_sauh %s\n",
						strings.Join(pve.Programs(), " "))
					return err
				},
				"zsh":  cmd.Root().GenZshCompletion,
				"fish": func(w io.Writer) error { return cmd.Root().GenFishCompletion(w, true) },
			}
			script := scripts[args[0]]
			if script == nil {
				return command.UsageError(cmd, "unsupported shell %q: use bash, zsh or fish", args[0])
			}
			return script(env.Stdout)
		},
	}
}

// completionTimeout bounds how long Tab completion waits for the agent (the per-node daemon).
const completionTimeout = time.Second

// lister returns the completions for one position in a command line. args are the preceding arguments, and word is the
// typed prefix. A completion may have a description after a tab. An error means that there are no completions.
type lister func(ctx context.Context, c *client.Client, args []string, word string) ([]string, error)

// addCompletions sets up completion for every command below cmd. Arguments are identified by their names in the usage
// line, and flags by their own names.
func addCompletions(env *command.Env, cmd *cobra.Command, path string) {
	for _, sub := range cmd.Commands() {
		if path == "" && slices.Contains([]string{"lab", "sim", "bench"}, sub.Name()) {
			continue // their nodes and guests are not the cluster's
		}
		addCompletions(env, sub, strings.TrimSpace(path+" "+sub.Name()))
	}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		list := flagLister(path, f.Name)
		if list == nil {
			return
		}
		if err := cmd.RegisterFlagCompletionFunc(f.Name, complete(env, list)); err != nil {
			panic(err) // the flag exists, and only this function registers completions
		}
	})
	arguments := strings.Fields(cmd.Use)[1:]
	if len(arguments) == 0 || cmd.ValidArgsFunction != nil {
		return
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		variadic := strings.HasSuffix(arguments[len(arguments)-1], "...]") ||
			strings.HasSuffix(arguments[len(arguments)-1], "...")
		if len(args) >= len(arguments) && !variadic {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		name := strings.Trim(arguments[min(len(args), len(arguments)-1)], "[].")
		if slices.Contains([]string{"FILE", "DIR", "DIRECTORY", "IMAGE"}, name) || path == "ceph osd create" {
			return nil, cobra.ShellCompDirectiveDefault
		}
		if name == "TEMPLATE" && strings.IndexAny(word, "./~") == 0 {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return complete(env, argumentLister(path, name))(cmd, args, word)
	}
}

// complete turns a lister into a completion function. It ignores errors, because a message would garble the line being
// typed.
func complete(env *command.Env, list lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if list == nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx, stop := context.WithTimeout(cmd.Context(), completionTimeout)
		defer stop()
		c, err := env.Client()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		defer c.Close()
		found, err := list(ctx, c, args, word)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		found = slices.DeleteFunc(found, func(s string) bool { return !strings.HasPrefix(s, word) })
		directive := cobra.ShellCompDirectiveNoFileComp
		if len(found) > 0 && !slices.ContainsFunc(found, func(s string) bool {
			return !strings.HasSuffix(s, ":") && !strings.HasSuffix(s, "=")
		}) {
			directive |= cobra.ShellCompDirectiveNoSpace // "nas:" and "crs=" are only prefixes
		}
		return found, directive
	}
}

// words returns a lister for a fixed list.
func words(list ...string) lister {
	return func(context.Context, *client.Client, []string, string) ([]string, error) { return list, nil }
}

// listerFor turns a list method of the client into a lister. name returns the completion for one item.
func listerFor[T any](all func(*client.Client, context.Context) ([]T, error), name func(T) string) lister {
	return func(ctx context.Context, c *client.Client, _ []string, _ string) ([]string, error) {
		list, err := all(c, ctx)
		out := make([]string, 0, len(list))
		for _, v := range list {
			out = append(out, name(v))
		}
		return out, err
	}
}

// union returns a lister that combines the results of lists.
func union(lists ...lister) lister {
	return func(ctx context.Context, c *client.Client, args []string, word string) ([]string, error) {
		var out []string
		for _, list := range lists {
			found, err := list(ctx, c, args, word)
			if err != nil {
				return nil, err
			}
			out = append(out, found...)
		}
		return out, nil
	}
}

// prefixed adds a prefix to each completion of list.
func prefixed(prefix string, list lister) lister {
	return func(ctx context.Context, c *client.Client, args []string, word string) ([]string, error) {
		found, err := list(ctx, c, args, strings.TrimPrefix(word, prefix))
		for i := range found {
			found[i] = prefix + found[i]
		}
		return found, err
	}
}

// commaList completes the last word of a list.
func commaList(list lister) lister {
	return func(ctx context.Context, c *client.Client, args []string, word string) ([]string, error) {
		before := word[:strings.LastIndex(word, ",")+1]
		return prefixed(before, list)(ctx, c, args, word)
	}
}

// withDescription appends a description to a completion, for shells that show one.
func withDescription(name, description string) string {
	if description == "" {
		return name
	}
	return name + "\t" + output.OneLine(description)
}
