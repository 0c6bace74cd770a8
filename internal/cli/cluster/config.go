package cluster

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/pveconf"
)

func configCommand(env *command.Env) *cobra.Command {
	return command.Group("config", "Manage cluster-wide options (datacenter.cfg)",
		"  sauh config list\n  sauh config set migration=type=insecure",
		configList(env), configSet(env))
}

// OptionDefaults returns the values of the cluster options that apply when datacenter.cfg does not set them.
func OptionDefaults() map[string]string {
	return map[string]string{
		"ha": "shutdown_policy=conditional", "crs": "ha=basic", "failures-to-tolerate": "0",
		"memory-overcommit": "100,reserve=1024",
		"migration":         "type=secure", "convergence": "throttle", "multipath": "0", "bwlimit": "no limit",
		"keyboard": "none", "console": "html5", "tag-style": "automatic colors", "description": "none",
		"next-id": "lower=100,upper=1000000", "mac_prefix": "BC:24:11", "max_workers": "depends on the action",
		"http_proxy": "none", "registered-tags": "none", "user-tag-access": "user-allow=free",
		"email_from": "root@NODE", "forward-address": "the node's address",
	}
}

func configList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List cluster options", Example: "  sauh config list", Args: command.Args(),
	}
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
			for _, key := range slices.Sorted(maps.Keys(values)) {
				if !slices.Contains(api.OptionKeys(), key) {
					rows = append(rows, []string{key, values[key]})
				}
			}
			output.Table(w, rows...)
			for _, loss := range pveconf.DatacenterOf(values).Ignored() {
				env.Warn("WARN: " + loss.Warning())
			}
		})
	})
	return cmd
}

func configSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set [OPTION=VALUE...]", Short: "Set cluster options", Args: cobra.ArbitraryArgs,
		Long: "A new value replaces the option's entire previous value. bwlimit is in KiB/s; 0 means no limit.\n" +
			"convergence and multipath are the defaults for all migrations, including those started by a drain " +
			"or\nby HA; see 'sauh vm migrate --help'. For ha, crs, failures-to-tolerate and memory-overcommit, " +
			"see\n'sauh ha options --help'.",
		Example: "  sauh config set migration=type=insecure,network=10.10.3.0/24\n" +
			"  sauh config set bwlimit=migration=51200\n  sauh config set --delete migration",
	}
	remove := cmd.Flags().StringSlice("delete", nil, "comma-separated list of options to reset to their defaults")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e := api.Edit{Set: map[string]string{}, Delete: *remove}
		for _, a := range args {
			key, value, _ := strings.Cut(a, "=")
			if key == "" || value == "" {
				return command.UsageError(cmd,
					"invalid argument %q: expected OPTION=VALUE, such as migration=type=insecure", a)
			}
			e.Set[key] = value
		}
		if len(e.Set)+len(e.Delete) == 0 {
			return command.UsageError(cmd,
				"nothing to change: specify OPTION=VALUE, such as migration=type=insecure, or --delete")
		}
		for _, key := range slices.Sorted(maps.Keys(e.Set)) {
			if !slices.Contains(append(api.OptionKeys(), pveconf.ForeignDatacenterKeys()...), key) {
				return command.UsageError(cmd, "unsupported option %q; supported options: %s",
					key, strings.Join(api.OptionKeys(), ", "))
			}
		}
		if err := c.SetOptions(ctx, e); err != nil {
			return err
		}
		env.Say("cluster options updated")
		return nil
	})
	return cmd
}
