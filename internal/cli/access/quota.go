package access

import (
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/quota"
)

// limitFlags adds a flag for each resource. The result returns those that were given.
func limitFlags(cmd *cobra.Command) func() map[quota.Resource]string {
	texts := map[quota.Resource]*string{
		quota.Guests: cmd.Flags().String("guests", "", "maximum `number` of guests, or unlimited"),
		quota.Cores:  cmd.Flags().String("cores", "", "total `number` of cores, or unlimited"),
		quota.Memory: cmd.Flags().String("memory", "",
			"total memory `size`, such as 8G (MiB without a unit), or unlimited"),
		quota.Disk: cmd.Flags().String("disk", "",
			"total disk `size`, such as 100G (GiB without a unit), or unlimited"),
	}
	return func() map[quota.Resource]string {
		given := map[quota.Resource]string{}
		for r, text := range texts {
			if cmd.Flags().Changed(string(r)) {
				given[r] = *text
			}
		}
		return given
	}
}

func poolQuota(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "quota [NAME]", Short: "Show the usage and limits of pools, or set a pool's limits",
		Args: command.OptionalArgs(0, "NAME"),
		Long: "Without NAME, the command shows all pools that have limits. Stopped guests count too.\n" +
			"A limit below the current usage stops nothing, but refuses further growth.",
		Example: "  sauh pool quota\n  sauh pool quota shop --cores 8 --memory 16G\n  sauh pool quota shop --disk " +
			"unlimited",
	}
	limits, out := limitFlags(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(limits()) > 0 {
			if len(args) == 0 {
				return command.UsageError(cmd, "specify the pool whose limits to set")
			}
			if err := c.SetQuota(ctx, args[0], limits()); err != nil {
				return err
			}
		}
		pools, err := quotasOf(ctx, c, args)
		if err != nil {
			return err
		}
		return out.Print(pools, func(w io.Writer) {
			rows := [][]string{{"POOL", "GUESTS", "CORES", "MEMORY", "DISK"}}
			for _, p := range pools {
				row := []string{p.Name}
				for _, r := range quota.Resources() {
					row = append(row, quota.Describe(r, *p.Usage, p.Limits))
				}
				rows = append(rows, row)
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// quotasOf returns the named pool, or all pools with limits.
func quotasOf(ctx context.Context, c *client.Client, name []string) (pools []client.Pool, err error) {
	if len(name) == 0 {
		pools, err = c.Pools(ctx)
	} else {
		pools = make([]client.Pool, 1)
		pools[0], err = c.Pool(ctx, name[0])
		pools[0].Members = nil
	}
	return slices.DeleteFunc(pools, func(p client.Pool) bool { return p.Usage == nil }), err
}

func poolSetup(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "setup NAME", Short: "Give users a pool with storage, a network and a quota", Args: command.Args("NAME"),
		Long: "The users can then create and manage their own guests in the pool, within its limits.\n" +
			"The command adds what is missing and sets the given limits, so you can repeat it, " +
			"for example for new users.\n" +
			"'sauh pool teardown' undoes it.",
		Example: "  sauh pool setup shop --users joe@pve --storages nas --bridge vmbr0 --cores 8 --memory 16G " +
			"--disk 200G\n" +
			"  sauh pool setup class --users @students --each --storages nas --new-network class --guests 2 " +
			"--memory 2G",
	}
	var s client.PoolSetup
	f := cmd.Flags()
	f.StringSliceVar(&s.Users, "users", nil, "comma-separated list of users (joe@pve) and groups (@students)")
	f.BoolVar(&s.Each, "each", false, "give each user and group member an own pool, NAME/USER, with these limits")
	f.StringSliceVar(&s.Storages, "storages", nil, "comma-separated list of storages for disks and images")
	f.StringVar(&s.Network, "network", "", "existing guest network that the users may use")
	f.StringVar(&s.NewNetwork, "new-network", "", "private network to create; with --each, NAME1, NAME2 and so on")
	f.StringVar(&s.Bridge, "bridge", "", "bridge of the nodes that the users may use")
	limits := limitFlags(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(s.Users) == 0 {
			return command.UsageError(cmd, "specify who gets the pool with --users")
		}
		s.Pool, s.Limits = args[0], limits()
		pools, err := c.SetUpPool(ctx, s)
		if err != nil {
			return err
		}
		env.Say("set up for %s: %s", strings.Join(s.Users, ", "), strings.Join(pools, ", "))
		if s.NewNetwork == "" {
			return nil
		}
		all, err := c.Pools(ctx)
		for _, p := range all {
			if p.Network != "" && slices.Contains(pools, p.Name) {
				env.Say("pool %s has the network %s", p.Name, p.Network)
			}
		}
		return err
	})
	return cmd
}

func poolTeardown(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "teardown NAME", Short: "Undo the setup of a pool that has no guests", Args: command.Args("NAME"),
		Long: "The command deletes the pool and the pools inside it, their limits and permissions, " +
			"and the networks that\n" +
			"'sauh pool setup' created. Users, groups and storages remain.",
		Example: "  sauh pool teardown class",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.TearDownPool(ctx, args[0]); err != nil {
				return err
			}
			env.Say("pool %s removed", args[0])
			return nil
		}),
	}
}
