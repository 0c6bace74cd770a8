package ha

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func haFailovers(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "failovers", Short: "Show the recent failovers and how long each step took",
		Long: "Show each recent node failure, newest first: how the node was fenced, where its guests were\n" +
			"recovered, and why others stayed down. Durations count from the node's last sign of life.",
		Example: "  sauh ha failovers\n  sauh ha failovers --output json", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.HAFailovers(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			if len(all) == 0 {
				fmt.Fprintln(w, "No failover has been recorded.")
			}
			for i, f := range all {
				if i > 0 {
					fmt.Fprintln(w)
				}
				printFailover(env.FormatTime, w, f)
			}
		})
	})
	return cmd
}

// stayedDown lists the guests that were not recovered, and those that then failed to start.
func stayedDown(f api.HAFailover) []api.HAStranded {
	down := slices.Clone(f.Down)
	for _, g := range f.Guests {
		if g.Outcome == "error" {
			down = append(down, api.HAStranded{SID: recoveredSID(g), Reason: g.Reason})
		}
	}
	return down
}

func recoveredSID(g api.HARecovery) string {
	if g.Container {
		return model.CT.SID(g.VMID)
	}
	return model.VM.SID(g.VMID)
}

func printFailover(formatTime func(unix int64) string, w io.Writer, f api.HAFailover) {
	after := func(unixMS int64) string {
		if f.LastSeenMS == 0 {
			return formatTime(unixMS / 1000)
		}
		return "after " + output.Milliseconds(unixMS-f.LastSeenMS)
	}
	switch {
	case f.FencedMS == 0:
		fmt.Fprintf(w, "%s was fenced; the time and the method were not recorded.\n", f.Node)
	case f.Shutdown:
		fmt.Fprintf(w, "%s shut down (%s) and was fenced %s.\n", f.Node, formatTime(f.LastSeenMS/1000),
			after(f.FencedMS))
	default:
		fmt.Fprintf(w, "%s stopped responding (%s) and was fenced by %s %s.\n",
			f.Node, formatTime(f.LastSeenMS/1000), cmp.Or(f.Method, "lease expiry"), after(f.FencedMS))
	}
	rows := [][]string{{"SID", "TO", "RECOVERED", "OUTCOME", "DATA LOSS"}}
	for _, g := range f.Guests {
		outcome, loss := "not started yet", ""
		if g.Outcome != "" {
			outcome = g.Outcome + " " + after(g.OutcomeMS)
		}
		switch {
		case g.Replica && g.LostSeconds == 0:
			loss = "none"
		case g.Replica:
			loss = fmt.Sprintf("up to %.1f s", g.LostSeconds)
		}
		rows = append(rows, []string{recoveredSID(g), g.To, after(g.RecoveredMS), outcome, loss})
	}
	if len(f.Guests) > 0 {
		output.Table(w, rows...)
	}
	if down := stayedDown(f); len(down) > 0 {
		fmt.Fprintf(w, "error: %s stayed down:\n", output.Plural(len(down), "guest"))
		for _, g := range down {
			fmt.Fprintf(w, "  %s: %s\n", g.SID, output.OneLine(cmp.Or(g.Reason, "the reason was not recorded")))
		}
	}
	if f.Truncated {
		fmt.Fprintln(w, "The node had more guests than the history holds.")
	}
}
