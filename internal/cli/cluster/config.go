package cli

import (
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
)

func (m *Main) configCommand() *cobra.Command {
	return group("config", "Show and change the options of the whole cluster, the lines of datacenter.cfg", "  sauh config list\n  sauh config set migration=type=insecure",
		m.configList(), m.configSet())
}

// optionDefaults say what holds for an option that datacenter.cfg does not have.
func optionDefaults() map[string]string {
	return map[string]string{
		"ha": "shutdown_policy=conditional", "crs": "ha=basic", "failures-to-tolerate": "0", "memory-overcommit": "100,reserve=1024",
		"migration": "type=secure", "convergence": "throttle", "multipath": "0", "bwlimit": "no limit",
	}
}

func (m *Main) configList() *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the options of the cluster", Example: "  sauh config list", Args: takes()}
	out := m.outputFlag(cmd)
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		values, err := c.Options(ctx)
		if err != nil {
			return err
		}
		return out.print(values, func(w io.Writer) {
			rows := [][]string{{"OPTION", "VALUE"}}
			for _, key := range api.OptionKeys() {
				rows = append(rows, []string{key, orDefault(values[key], optionDefaults()[key])})
			}
			table(w, rows...)
		})
	})
	return cmd
}

func (m *Main) configSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set [OPTION=VALUE...]", Short: "Change options of the cluster", Args: cobra.ArbitraryArgs,
		Long: "A value replaces the whole line. bwlimit is in KiB a second, 0 for no limit; convergence and multipath hold for every move that does not say\n" +
			"them (see 'sauh vm migrate --help'), those of drains and HA among them. What ha, crs, failures-to-tolerate and memory-overcommit mean says\n" +
			"'sauh ha options --help'.",
		Example: "  sauh config set migration=type=insecure,network=10.10.3.0/24\n  sauh config set bwlimit=migration=51200\n  sauh config set --delete migration",
	}
	remove := cmd.Flags().StringSlice("delete", nil, "options to take back to their defaults, separated by commas")
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		e := api.Edit{Set: map[string]string{}, Delete: *remove}
		for _, a := range args {
			key, value, _ := strings.Cut(a, "=")
			if key == "" || value == "" {
				return usageError(cmd, "%q gives no option a value: write OPTION=VALUE, such as migration=type=insecure", a)
			}
			e.Set[key] = value
		}
		if len(e.Set)+len(e.Delete) == 0 {
			return usageError(cmd, "nothing to change: write OPTION=VALUE, such as migration=type=insecure, or give --delete")
		}
		for _, a := range slices.Concat(args, e.Delete) {
			if key, _, _ := strings.Cut(a, "="); !slices.Contains(api.OptionKeys(), key) {
				return usageError(cmd, "%q is no option that has an effect here: %s have", key, strings.Join(api.OptionKeys(), ", "))
			}
		}
		if err := c.SetOptions(ctx, e); err != nil {
			return err
		}
		m.say("the cluster's options are changed")
		return nil
	})
	return cmd
}

// optionWords are the options as a command line has them, up to their values.
func optionWords() []string {
	words := api.OptionKeys()
	for i := range words {
		words[i] += "="
	}
	return words
}
