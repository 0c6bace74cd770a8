package cluster

import (
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func configCommand(env *command.Env) *cobra.Command {
	return command.Group("config", "Show and change the options of the whole cluster, the lines of datacenter.cfg", "  sauh config list\n  sauh config set migration=type=insecure",
		configList(env), configSet(env))
}

// OptionDefaults returns the values of the cluster options that apply when datacenter.cfg does not set them.
func OptionDefaults() map[string]string {
	return map[string]string{
		"ha": "shutdown_policy=conditional", "crs": "ha=basic", "failures-to-tolerate": "0", "memory-overcommit": "100,reserve=1024",
		"migration": "type=secure", "convergence": "throttle", "multipath": "0", "bwlimit": "no limit",
	}
}

func configList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the options of the cluster", Example: "  sauh config list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		values, err := c.Options(ctx)
		if err != nil {
			return err
		}
		return out.Print(values, func(w io.Writer) {
			rows := [][]string{{"OPTION", "VALUE"}}
			for _, key := range api.OptionKeys() {
				rows = append(rows, []string{key, output.OrDefault(values[key], OptionDefaults()[key])})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func configSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set [OPTION=VALUE...]", Short: "Change options of the cluster", Args: cobra.ArbitraryArgs,
		Long: "A value replaces the whole line. bwlimit is in KiB a second, 0 for no limit; convergence and multipath hold for every move that does not say\n" +
			"them (see 'sauh vm migrate --help'), those of drains and HA among them. What ha, crs, failures-to-tolerate and memory-overcommit mean says\n" +
			"'sauh ha options --help'.",
		Example: "  sauh config set migration=type=insecure,network=10.10.3.0/24\n  sauh config set bwlimit=migration=51200\n  sauh config set --delete migration",
	}
	remove := cmd.Flags().StringSlice("delete", nil, "options to take back to their defaults, separated by commas")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e := api.Edit{Set: map[string]string{}, Delete: *remove}
		for _, a := range args {
			key, value, _ := strings.Cut(a, "=")
			if key == "" || value == "" {
				return command.UsageError(cmd, "%q gives no option a value: write OPTION=VALUE, such as migration=type=insecure", a)
			}
			e.Set[key] = value
		}
		if len(e.Set)+len(e.Delete) == 0 {
			return command.UsageError(cmd, "nothing to change: write OPTION=VALUE, such as migration=type=insecure, or give --delete")
		}
		for _, a := range slices.Concat(args, e.Delete) {
			if key, _, _ := strings.Cut(a, "="); !slices.Contains(api.OptionKeys(), key) {
				return command.UsageError(cmd, "%q is no option that has an effect here: %s have", key, strings.Join(api.OptionKeys(), ", "))
			}
		}
		if err := c.SetOptions(ctx, e); err != nil {
			return err
		}
		env.Say("the cluster's options are changed")
		return nil
	})
	return cmd
}
