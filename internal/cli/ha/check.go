package ha

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func haCheck(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "check", Short: "Check that each HA resource would be recovered if its node failed",
		Long: "Each node plans the recovery and the start of the other nodes' HA resources, " +
			"and changes nothing. The\n" +
			"result says where each guest would be recovered and with what loss, or why it would not. " +
			"The exit status\n" +
			"is 1 if a guest is down or would stay down, or if a node has not taken part.",
		Example: "  sauh ha check\n  sauh ha check --cached --output json", Args: command.Args(),
	}
	cached := cmd.Flags().Bool("cached", false,
		"show the verdict that the cluster keeps, without asking the nodes again")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		check, err := c.HACheck(ctx, !*cached)
		if err != nil {
			return err
		}
		if err := out.Print(check, func(w io.Writer) { printCheck(w, check) }); err != nil {
			return err
		}
		if slices.ContainsFunc(check.Guests, func(p api.HAProtection) bool {
			return p.Fails() || p.Verdict == api.HAProtected && len(check.Unchecked) > 0
		}) {
			return command.ExitStatus(1)
		}
		return nil
	})
	return cmd
}

func printCheck(w io.Writer, check api.HACheck) {
	if len(check.Guests) == 0 {
		fmt.Fprintln(w, "There are no HA resources; add one with `sauh ha add`.")
		return
	}
	rows := [][]string{{"SID", "NODE", "VERDICT", "RECOVERY ON", "DATA LOSS", "DETAILS"}}
	count := map[string]int{}
	for _, g := range check.Guests {
		count[g.Verdict]++
		loss := ""
		if g.Verdict == api.HAProtected {
			loss = dataLoss(g.LossSeconds)
		}
		rows = append(rows, []string{g.SID, g.Node, g.Verdict, g.To, loss, verdictDetails(g)})
	}
	output.Table(w, rows...)
	fmt.Fprintf(w, "\n%d protected, %d unprotected, %d down, %d inactive.\n",
		count[api.HAProtected], count[api.HAUnprotected], count[api.HADown], count[api.HAInactive])
	if len(check.Unchecked) > 0 {
		fmt.Fprintf(w, "This is not confirmed by %s: the agent there is busy, starting, or older than 0.3.0.\n",
			output.Enumerate(check.Unchecked))
	}
	for _, g := range check.Guests {
		printLeftBehind(w, g)
	}
}

func dataLoss(seconds float64) string {
	if seconds == 0 {
		return "none"
	}
	return fmt.Sprintf("up to %.0f s", math.Ceil(seconds))
}

// verdictDetails returns why HA would not recover a guest, or else the volumes that the guest would be recovered
// without.
func verdictDetails(p api.HAProtection) string {
	if len(p.Without) > 0 {
		return "without " + strings.Join(p.Without, "; ")
	}
	return p.Reason
}

// formatVerdict says in a sentence whether HA would recover a guest if its node failed.
func formatVerdict(p *api.HAProtection) string {
	switch {
	case p == nil:
		return "unknown"
	case p.Verdict != api.HAProtected:
		return "no: " + p.Reason
	}
	return strings.TrimSuffix(fmt.Sprintf("yes, on %s (data loss: %s), %s",
		p.To, dataLoss(p.LossSeconds), verdictDetails(*p)),
		", ")
}

// printLeftBehind lists the volumes that earlier recoveries had to detach because only the failed node has them.
func printLeftBehind(w io.Writer, p api.HAProtection) {
	kind, _, _ := strings.Cut(p.SID, ":")
	for _, l := range p.Left {
		fmt.Fprintf(w, "%s was recovered without %s (%s); see `sauh %s reattach %s --list`.\n",
			p.SID, l.Key, l.Volume, kind, p.VMID)
	}
}
