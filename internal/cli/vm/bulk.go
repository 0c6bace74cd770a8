package vm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func vmBulk(env *command.Env) *cobra.Command {
	return command.Group("bulk", "Start, stop or migrate several guests",
		"  sauh vm bulk start 100 101 102\n  sauh vm bulk migrate --node n1 --to n2 --online",
		bulkAction(env, "start", fixedOptions(nil), &cobra.Command{
			Use: "start [VMID...]", Short: "Start or resume guests in their startup order",
			Example: "  sauh vm bulk start --tag web",
		}),
		bulkShutdown(env),
		bulkAction(env, "shutdown", fixedOptions(map[string]string{"timeout": "0"}), &cobra.Command{
			Use: "stop [VMID...]", Short: "Stop guests immediately, like a power loss",
			Example: "  sauh vm bulk stop 100 101",
		}),
		bulkSuspend(env), bulkMigrate(env),
	)
}

// bulkOptions returns the API parameters for a command's flags.
type bulkOptions func() (map[string]string, error)

func fixedOptions(fixed map[string]string) bulkOptions {
	return func() (map[string]string, error) { return fixed, nil }
}

func bit(b bool) string {
	if b {
		return "1"
	}
	return "0"
}

func bulkShutdown(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "shutdown [VMID...]", Short: "Shut down guests in reverse startup order",
		Example: "  sauh vm bulk shutdown --all --timeout 5m --force",
	}
	timeout := cmd.Flags().Duration("timeout", 0,
		"shutdown timeout per guest (default: from the startup option, or 3m)")
	force := cmd.Flags().Bool("force", false, "stop a guest when the timeout expires")
	return bulkAction(env, "shutdown", func() (map[string]string, error) {
		options := map[string]string{"force-stop": bit(*force)}
		if *timeout < 0 {
			return nil, command.UsageError(cmd, "--timeout must not be negative")
		}
		if *timeout > 0 {
			options["timeout"] = strconv.FormatInt(int64((*timeout+time.Second-1)/time.Second), 10)
		}
		return options, nil
	}, cmd)
}

func bulkSuspend(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "suspend [VMID...]", Short: "Suspend or hibernate guests",
		Example: "  sauh vm bulk suspend --node n1 --todisk",
	}
	toDisk := cmd.Flags().Bool("todisk", false, "hibernate: save the memory to a storage and stop the guests")
	storage := cmd.Flags().String("statestorage", "",
		"storage for --todisk (default: that of one of the guest's disks)")
	return bulkAction(env, "suspend", func() (map[string]string, error) {
		options := map[string]string{"to-disk": bit(*toDisk)}
		if *storage != "" && !*toDisk {
			return nil, command.UsageError(cmd, "--statestorage requires --todisk")
		}
		if *storage != "" {
			options["statestorage"] = *storage
		}
		return options, nil
	}, cmd)
}

func bulkMigrate(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "migrate [VMID...]", Short: "Migrate guests to another node",
		Example: "  sauh vm bulk migrate --node n1 --to n2 --online",
	}
	to := cmd.Flags().String("to", "", "target node (required)")
	online := cmd.Flags().Bool("online", false, "live-migrate running guests")
	return bulkAction(env, "migrate", func() (map[string]string, error) {
		if *to == "" {
			return nil, command.UsageError(cmd, "%s needs --to NODE", cmd.CommandPath())
		}
		return map[string]string{"target": *to, "online": bit(*online)}, nil
	}, cmd)
}

// bulkAction completes a command that runs a bulk action and prints each guest's result as it arrives.
func bulkAction(env *command.Env, action string, options bulkOptions, cmd *cobra.Command) *cobra.Command {
	cmd.Long = "Select guests by ID, with --node and --tag, or with --all. If one guest fails, the others are still\n" +
		"processed, and the command fails."
	cmd.Args = cobra.ArbitraryArgs
	selection := selectionFlags(cmd)
	workers := cmd.Flags().Int("max-workers", 0, "number of guests to process at once (default 4; 1 for migrations)")
	noWait := cmd.Flags().Bool("no-wait", false, "print the task ID and return without waiting")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		own, err := options()
		if err != nil {
			return err
		}
		params := map[string]string{}
		maps.Copy(params, own)
		if cmd.Flags().Changed("max-workers") {
			params["max-workers"] = strconv.Itoa(*workers)
		}
		guests, err := selection.guests(ctx, c, args)
		if err != nil {
			return err
		}
		upid, err := c.BulkAction(ctx, action, guests, params)
		if err != nil {
			return err
		}
		if *noWait {
			env.Say("%s", upid)
			return nil
		}
		err = c.WaitTask(ctx, upid, func(line string) {
			if _, result, ok := strings.Cut(line, "guest "); ok && !strings.HasPrefix(line, "TASK ") {
				env.Say("guest %s", output.OneLine(result))
			}
		}, nil)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("interrupted: the bulk %s is still running; see 'sauh task status %s'", cmd.Name(), upid)
		}
		return err
	})
	return cmd
}

// selection holds the flags that select the guests of a bulk action.
type selection struct {
	cmd       *cobra.Command
	all       bool
	node, tag string
}

func selectionFlags(cmd *cobra.Command) *selection {
	s := &selection{cmd: cmd}
	cmd.Flags().BoolVar(&s.all, "all", false, "select all guests of the cluster")
	cmd.Flags().StringVar(&s.node, "node", "", "select the guests on this node")
	cmd.Flags().StringVar(&s.tag, "tag", "", "select the guests with this tag")
	return s
}

// guests returns the selected IDs. It returns none only for --all.
func (s *selection) guests(ctx context.Context, c *client.Client, args []string) ([]model.VMID, error) {
	filtered, named := s.node != "" || s.tag != "", len(args) > 0
	switch {
	case !s.all && !filtered && !named:
		return nil, command.UsageError(s.cmd, "specify guest IDs, --node, --tag or --all")
	case s.all && (filtered || named), filtered && named:
		return nil, command.UsageError(s.cmd, "use only one of guest IDs, --all, and the filters --node and --tag")
	case filtered:
		return s.matching(ctx, c)
	}
	var ids []model.VMID
	for _, arg := range args {
		id, err := model.ParseVMID(arg)
		if err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

func (s *selection) matching(ctx context.Context, c *client.Client) ([]model.VMID, error) {
	if s.node != "" {
		if err := checkNode(ctx, c, s.node); err != nil {
			return nil, err
		}
	}
	all, err := c.Guests(ctx)
	if err != nil {
		return nil, err
	}
	var ids []model.VMID
	for _, g := range all {
		tagged := s.tag == "" || slices.Contains(pveconf.SplitList(g.Tags), s.tag)
		if tagged && !g.Template && (s.node == "" || g.Node == s.node) {
			ids = append(ids, g.VMID)
		}
	}
	if len(ids) == 0 {
		return nil, errors.New("no guest matches the selection; run 'sauh vm list' to list guests")
	}
	return ids, nil
}
