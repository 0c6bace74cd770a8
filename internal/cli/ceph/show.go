package ceph

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/units"
)

// cephQuery completes a command that prints the result of a Ceph query.
func cephQuery(
	env *command.Env, cmd *cobra.Command, query string, show func(w io.Writer, response json.RawMessage) error,
) *cobra.Command {
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		response, err := c.QueryCeph(ctx, query)
		if err != nil {
			return err
		}
		var showErr error
		if err := out.Print(response, func(w io.Writer) { showErr = show(w, response) }); err != nil {
			return err
		}
		return showErr
	})
	return cmd
}

func cephHealth(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "health", Short: "Show Ceph health details", Example: "  sauh ceph health", Args: command.Args(),
	}
	return cephQuery(env, cmd, "health", func(w io.Writer, response json.RawMessage) error {
		var h struct {
			Status string
			Checks map[string]struct {
				Summary struct{ Message string }
				Detail  []struct{ Message string }
			}
		}
		if err := json.Unmarshal(response, &h); err != nil {
			return fmt.Errorf("read Ceph health: %w", err)
		}
		fmt.Fprintln(w, h.Status)
		for _, name := range slices.Sorted(maps.Keys(h.Checks)) {
			fmt.Fprintf(w, "%s: %s\n", name, h.Checks[name].Summary.Message)
			for _, d := range h.Checks[name].Detail {
				fmt.Fprintf(w, "  %s\n", d.Message)
			}
		}
		return nil
	})
}

func cephCrush(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "crush", Short: "Show the CRUSH tree of racks, nodes and OSDs",
		Example: "  sauh ceph crush\n  sauh ceph crush rack n1 r1", Args: command.Args(),
	}
	rack := &cobra.Command{
		Use: "rack NODE [RACK]", Short: "Set or clear the CRUSH rack of a node",
		Example: "  sauh ceph crush rack n1 r1", Args: command.OptionalArgs(1, "NODE", "RACK"),
		Long: "Omit RACK to remove the node from its rack. Once every node with an OSD is in a rack and there are\n" +
			"at least as many racks as a pool has replicas, each replica is placed in a different rack. Until\n" +
			"then, each is placed on a different node. Ceph rebalances the data automatically.",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			name := ""
			if len(args) > 1 {
				name = args[1]
			}
			if err := c.SetCephRack(ctx, args[0], name); err != nil {
				return err
			}
			if name == "" {
				env.Say("node %s is not in a rack", args[0])
				return nil
			}
			env.Say("node %s is in rack %s", args[0], name)
			return nil
		}),
	}
	cmd.AddCommand(rack)
	return cephQuery(env, cmd, "tree", func(w io.Writer, response json.RawMessage) error {
		tree, err := ceph.ParseTree(response)
		if err != nil {
			return err
		}
		rows := [][]string{{"NAME", "TYPE", "WEIGHT (TIB)", "STATUS", "IN"}}
		for _, p := range tree {
			row := []string{strings.Repeat("  ", tree.Depth(p.ID)) + p.Name, p.Type, "", "", ""}
			if p.Type == "osd" {
				row[2], row[3], row[4] = strconv.FormatFloat(p.Weight, 'f', 3, 64), p.Status,
					output.YesNo(p.Reweight > 0)
			}
			rows = append(rows, row)
		}
		output.Table(w, rows...)
		return nil
	})
}

func cephWhere(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "where VOLUME", Short: "Show which OSDs store a volume", Example: "  sauh ceph where ceph:vm-100-disk-0",
		Args: command.Args("VOLUME"),
		Long: "A volume is split into 4 MiB objects, each replicated to different nodes. Reads and writes go to an\n" +
			"object's primary OSD. For a linked clone, only the clone's own objects are counted.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		shares, err := c.CephDistribution(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(shares, func(w io.Writer) {
			rows := [][]string{{"OSD", "NODE", "RACK", "OBJECTS", "PRIMARY"}}
			for _, s := range shares {
				rows = append(rows, []string{
					fmt.Sprintf("osd.%d", s.OSD), s.Host, s.Rack, strconv.Itoa(s.Copies), strconv.Itoa(s.First),
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func cephPoolList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List pools", Example: "  sauh ceph pool list", Args: command.Args()}
	return cephQuery(env, cmd, "pools", func(w io.Writer, response json.RawMessage) error {
		var pools []struct {
			Name    string `json:"pool_name"`
			Size    int
			MinSize int   `json:"min_size"`
			PGs     int   `json:"pg_num"`
			Quota   int64 `json:"quota_max_bytes"`
		}
		if err := json.Unmarshal(response, &pools); err != nil {
			return fmt.Errorf("read Ceph pools: %w", err)
		}
		rows := [][]string{{"POOL", "SIZE", "MIN SIZE", "PLACEMENT GROUPS", "QUOTA"}}
		for _, p := range pools {
			quota := ""
			if p.Quota > 0 {
				quota = units.FormatBytes(p.Quota)
			}
			rows = append(rows, []string{
				p.Name, strconv.Itoa(p.Size), strconv.Itoa(p.MinSize), strconv.Itoa(p.PGs), quota,
			})
		}
		output.Table(w, rows...)
		return nil
	})
}

func cephConf(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "conf", Short: "Show or replace the cluster's ceph.conf",
		Example: "  sauh ceph conf > new\n  sauh ceph conf --from new", Args: command.Args(),
		Long: "Settings that differ from the Ceph defaults are listed with their reason. Delete a line to restore\n" +
			"the Ceph default. Daemons read the file at startup, so apply changes by running\n" +
			"'sauh ceph restart --node NODE' for one node at a time.",
	}
	from := cmd.Flags().String("from", "", "replace ceph.conf with this file")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *from == "" {
			text, err := c.CephConf(ctx)
			fmt.Fprint(env.Stdout, text)
			return err
		}
		text, err := env.ReadText(*from)
		if err != nil {
			return err
		}
		if err := c.SetCephConf(ctx, text); err != nil {
			return err
		}
		env.Say("ceph.conf updated on all nodes; to apply it, restart the daemons with 'sauh ceph restart --node NODE'")
		return nil
	})
	return cmd
}
