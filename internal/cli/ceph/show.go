package ceph

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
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

// cephAsk is a command that shows what Ceph says about something.
func cephAsk(env *command.Env, cmd *cobra.Command, about string, show func(w io.Writer, answer json.RawMessage) error) *cobra.Command {
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		answer, err := c.CephAnswer(ctx, about)
		if err != nil {
			return err
		}
		var broken error
		if err := out.Print(answer, func(w io.Writer) { broken = show(w, answer) }); err != nil {
			return err
		}
		return broken
	})
	return cmd
}

func cephHealth(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "health", Short: "Show what is wrong with Ceph, in detail", Example: "  sauh ceph health", Args: command.Args()}
	return cephAsk(env, cmd, "health", func(w io.Writer, answer json.RawMessage) error {
		var h struct {
			Status string
			Checks map[string]struct {
				Summary struct{ Message string }
				Detail  []struct{ Message string }
			}
		}
		if err := json.Unmarshal(answer, &h); err != nil {
			return fmt.Errorf("read Ceph's health: %w", err)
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
		Use: "crush", Short: "Show racks, nodes and OSDs as Ceph spreads copies over them", Example: "  sauh ceph crush\n  sauh ceph crush rack n1 r1", Args: command.Args(),
	}
	rack := &cobra.Command{
		Use: "rack NODE [RACK]", Short: "Say in which rack a node is; without RACK in none", Example: "  sauh ceph crush rack n1 r1", Args: command.OptionalArgs(1, "NODE", "RACK"),
		Long: "As soon as every node with an OSD is in a rack, and there are as many as a pool has copies, each copy lies in another one. Until then each is on another node. Data moves by itself.",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			name := ""
			if len(args) > 1 {
				name = args[1]
			}
			if err := c.SetCephRack(ctx, args[0], name); err != nil {
				return err
			}
			if name == "" {
				env.Say("node %s is in no rack", args[0])
				return nil
			}
			env.Say("node %s is in rack %s", args[0], name)
			return nil
		}),
	}
	cmd.AddCommand(rack)
	return cephAsk(env, cmd, "tree", func(w io.Writer, answer json.RawMessage) error {
		tree, err := ceph.ParseTree(answer)
		if err != nil {
			return err
		}
		rows := [][]string{{"PLACE", "TYPE", "TIB", "STATUS", "TAKES DATA"}}
		for _, p := range tree {
			row := []string{strings.Repeat("  ", tree.Depth(p.ID)) + p.Name, p.Type, "", "", ""}
			if p.Type == "osd" {
				row[2], row[3], row[4] = strconv.FormatFloat(p.Weight, 'f', 3, 64), p.Status, output.YesNo(p.Reweight > 0)
			}
			rows = append(rows, row)
		}
		output.Table(w, rows...)
		return nil
	})
}

func cephWhere(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "where VOLUME", Short: "Show on which OSDs the data of a disk lies", Example: "  sauh ceph where ceph:vm-100-disk-0", Args: command.Args("VOLUME"),
		Long: "A disk is cut into objects of 4 MiB, each with its copies on other nodes. Reads and writes go to an object's first copy. Of a clone only what it has itself is counted.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		shares, err := c.CephWhere(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(shares, func(w io.Writer) {
			rows := [][]string{{"OSD", "NODE", "RACK", "OBJECTS", "FIRST COPIES"}}
			for _, s := range shares {
				rows = append(rows, []string{fmt.Sprintf("osd.%d", s.OSD), s.Host, s.Rack, strconv.Itoa(s.Copies), strconv.Itoa(s.First)})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func cephPoolList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the pools", Example: "  sauh ceph pool list", Args: command.Args()}
	return cephAsk(env, cmd, "pools", func(w io.Writer, answer json.RawMessage) error {
		var pools []struct {
			Name    string `json:"pool_name"`
			Size    int
			MinSize int   `json:"min_size"`
			PGs     int   `json:"pg_num"`
			Quota   int64 `json:"quota_max_bytes"`
		}
		if err := json.Unmarshal(answer, &pools); err != nil {
			return fmt.Errorf("read Ceph's pools: %w", err)
		}
		rows := [][]string{{"POOL", "COPIES", "NEEDED TO WRITE", "PLACEMENT GROUPS", "QUOTA"}}
		for _, p := range pools {
			quota := ""
			if p.Quota > 0 {
				quota = units.FormatBytes(p.Quota)
			}
			rows = append(rows, []string{p.Name, strconv.Itoa(p.Size), strconv.Itoa(p.MinSize), strconv.Itoa(p.PGs), quota})
		}
		output.Table(w, rows...)
		return nil
	})
}

func cephConf(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "conf", Short: "Print the cluster's ceph.conf, or change it", Example: "  sauh ceph conf > new\n  sauh ceph conf --from new", Args: command.Args(),
		Long: "What Sauh has chosen differently from Ceph stands there with its reason; a line that is deleted leaves it to Ceph again. Daemons read the file when they start:\n" +
			"'sauh ceph restart --node n1', one node after the other.",
	}
	from := cmd.Flags().String("from", "", "the file with the new text")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *from == "" {
			text, err := c.CephConf(ctx)
			fmt.Fprint(env.Stdout, text)
			return err
		}
		text, err := os.ReadFile(*from)
		if err != nil {
			return err
		}
		if err := c.SetCephConf(ctx, string(text)); err != nil {
			return err
		}
		env.Say("ceph.conf is changed on all nodes; daemons read it when they start: 'sauh ceph restart --node NODE'")
		return nil
	})
	return cmd
}

func cephRestart(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restart", Short: "Restart a node's daemons of Ceph, one after the other", Example: "  sauh ceph restart --node n2", Args: command.Args(),
		Long: "Wait until 'sauh ceph status' is well before the next node.",
	}
	return cephTask(env, cmd, "restart of Ceph", func(node string, _ []string) string { return "Ceph is restarted on node " + node },
		func(ctx context.Context, c *client.Client, node string, _ []string) (string, error) {
			return c.RestartCeph(ctx, node)
		})
}
