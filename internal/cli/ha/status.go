package ha

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

func haStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show HA nodes, resources and failure tolerance",
		Long: "Alarms about guests that were detected running on two nodes are shown first.\n" +
			"The states are described in docs/reference/ha-options.md.",
		Example: "  sauh ha status\n  sauh ha status --output json", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		st, err := c.HAStatus(ctx)
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) { printHA(env, w, st) })
	})
	return cmd
}

func printHA(env *command.Env, w io.Writer, st api.HAStatus) {
	PrintAlarms(env, w, st.Alarms)
	manager, quorate, armed := st.Manager, output.YesNo(st.Quorate), describeArmed(st.Nodes)
	if manager == "" {
		manager = "none"
	}
	tolerates := describeTolerance(st.Tolerance)
	if !st.Quorate {
		quorate, tolerates = "no: HA is inactive until more nodes are online", "none: quorum is lost"
		defer printQuorumLoss(w, st)
	}
	if st.Disarm != "" {
		armed = "NO: the cluster is disarmed (" + describeDisarm(env, st.Disarm, st.Until) +
			") and guests are not recovered"
	}
	output.Fields(w, "Manager", manager, "Quorate", quorate, "Armed", armed, "Tolerance", tolerates)
	for _, p := range st.Problems {
		fmt.Fprintln(w, "Problem:   "+p.Text)
	}
	if t := st.Tolerance; st.Quorate && t != nil && len(t.Lost) > 0 {
		together := ""
		if len(t.Failed) > 1 {
			together = " together"
		}
		fmt.Fprintf(w, "If %s failed%s, these resources could not be recovered:\n",
			output.Enumerate(t.Failed), together)
		for _, l := range t.Lost {
			fmt.Fprintf(w, "  %s: %s\n", l.SID, l.Reason)
		}
	}
	fmt.Fprintln(w)
	printHANodes(env, w, st)
	fmt.Fprintln(w)
	rows := [][]string{{"SID", "NODE", "REQUESTED", "STATUS", "REASON"}}
	if !st.Quorate {
		rows[0][3] = "LAST KNOWN STATUS"
	}
	for _, r := range st.Services {
		if !st.Quorate {
			r.Reason = reasonWithoutQuorum(st, r)
		}
		status := r.Status
		if r.Target != "" {
			status += " to " + r.Target
		}
		rows = append(rows, []string{r.SID, r.Node, r.State, status, reasonOf(r)})
	}
	output.Table(w, rows...)
}

// reasonOf returns the reason for a resource's status. If HA would not recover the guest after a node failure, it also
// says why.
func reasonOf(r api.HAResource) string {
	switch p := r.Protection; {
	case p == nil || !p.Fails() || strings.Contains(r.Reason, p.Reason):
		return r.Reason
	case p.Verdict == api.HADown:
		return cmp.Or(r.Reason, p.Reason)
	default:
		return strings.TrimPrefix(r.Reason+"; not protected by HA: "+p.Reason, "; ")
	}
}

// reasonWithoutQuorum describes what has happened to a resource since its status was recorded.
func reasonWithoutQuorum(st api.HAStatus, r api.HAResource) string {
	disarmed := st.Disarm != "" || slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool {
		return n.Node == r.Node && n.Disarm != ""
	})
	switch {
	case r.Node == "" || st.Local == "":
	case r.Node != st.Local:
		return "the current state on " + r.Node + " is unknown"
	case !disarmed && (r.Status == "started" || r.Status == "migrate"):
		return "FROZEN or stopped until quorum returns"
	}
	return r.Reason
}

// printQuorumLoss explains the loss of quorum and what to do about it.
func printQuorumLoss(w io.Writer, st api.HAStatus) {
	voters := st.Voters
	offline := slices.DeleteFunc(slices.Sorted(maps.Keys(voters)), func(name string) bool { return voters[name] })
	all, needed := len(voters), len(voters)/2+1
	if all-len(offline) >= needed {
		fmt.Fprintln(w, "\nEnough nodes are online, but no leader has been elected yet. Retry in a few seconds.\n"+
			"If this persists, run 'sauh doctor'.")
		return
	}
	fmt.Fprintf(w, "\nQUORUM LOST: %d of %d voters are online, but %d are required.\n", all-len(offline), all, needed)
	if st.Disarm == "" {
		fmt.Fprintln(w,
			"HA-managed guests here are frozen or stopped so that they cannot run twice. Other guests keep running.")
	}
	fmt.Fprintln(w, "Guests cannot be started or migrated, and the configuration is read-only.")
	fmt.Fprintf(w, "Power on %s, or repair the network between the nodes. The cluster then recovers automatically.\n",
		output.Enumerate(offline))
	fmt.Fprintln(w, "If those nodes are running, run 'sauh doctor' to find out why they do not vote.")
	if len(offline) >= needed {
		fmt.Fprintf(w, "They may also have quorum among themselves and recover the HA-managed guests; "+
			"run 'sauh ha status' on %s.\n", offline[0])
	}
	fmt.Fprintln(w, "If they are lost for good, see 'sauh cluster recover --help'.")
}

// describeArmed describes an armed cluster, and names its disarmed nodes.
func describeArmed(nodes []api.HANodeStatus) string {
	var disarmedNodes []string
	for _, n := range nodes {
		if n.Disarm != "" {
			disarmedNodes = append(disarmedNodes, n.Node)
		}
	}
	if len(disarmedNodes) == 0 {
		return "yes"
	}
	return "yes, but NOT " + output.Enumerate(disarmedNodes) + ": guests there are not recovered"
}

// PrintAlarms writes HA alarms in a frame and in capitals, so that they cannot be overlooked.
func PrintAlarms(env *command.Env, w io.Writer, alarms []api.HAAlarm) {
	if len(alarms) == 0 {
		return
	}
	bar := strings.Repeat("!", 78)
	fmt.Fprintln(w, bar)
	for _, a := range alarms {
		fmt.Fprintf(w, "!! ALARM %s (%s, SEEN BY %s): %s\n", strings.ToUpper(a.SID), env.FormatTime(a.Unix),
			strings.ToUpper(strings.Join(a.SeenBy, ", ")), strings.ToUpper(a.Text))
		fmt.Fprintf(w, "!! once only one instance is running and its disks are checked, run: sauh ha acknowledge %s\n",
			a.SID)
	}
	fmt.Fprintln(w, bar)
	fmt.Fprintln(w)
}

func describeDisarm(env *command.Env, mode string, until int64) string {
	if until == 0 {
		return mode
	}
	return mode + " until " + env.FormatTime(until)
}

// describeTolerance describes how many node failures the cluster can tolerate.
func describeTolerance(t *api.HATolerance) string {
	if t == nil {
		return ""
	}
	least := ""
	if !t.Exact {
		least = "at least "
	}
	s := "the cluster can tolerate " + least + output.Plural(t.Nodes, "node failure") + " now"
	if t.Quorum {
		s += "; one more would break quorum"
	}
	switch {
	case t.Wanted == 0:
	case t.Nodes >= t.Wanted || !t.Exact:
		s += fmt.Sprintf(" (failures-to-tolerate: %d)", t.Wanted)
	default:
		s += fmt.Sprintf(": FEWER THAN THE %d REQUIRED", t.Wanted)
	}
	return s
}

// printHANodes prints the table of nodes. A node's epoch rises each time it is fenced.
func printHANodes(env *command.Env, w io.Writer, st api.HAStatus) {
	measured := slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool { return n.Load != nil })
	rows := [][]string{{"NODE", "STATE", "EPOCH", "LAST SEEN", "LOCATION", "FENCING"}}
	if measured {
		rows[0] = append(rows[0], "LOAD")
	}
	var methods []api.HAFenceMethod
	for _, n := range st.Nodes {
		lastSeen := (time.Duration(n.SilenceMS) * time.Millisecond).String() + " ago"
		switch {
		case n.Node == st.Local && !st.Quorate:
			n.State, lastSeen = "no quorum", "now"
		case n.MustJoin:
			n.State, lastSeen = "lost (must join again)", "unknown"
		case n.Unseen:
			lastSeen = "unknown"
		}
		fencing := "lease"
		if len(n.Fencing) > 0 {
			fencing += " and " + output.Plural(len(n.Fencing), "fence device")
		}
		methods = append(methods, n.Fencing...)
		row := []string{
			n.Node, haNodeState(env, n), strconv.FormatUint(n.Epoch, 10), lastSeen,
			strings.Trim(n.Site+"/"+n.Rack, "/"), fencing,
		}
		if measured {
			row = append(row, haLoad(n.Load))
		}
		rows = append(rows, row)
	}
	output.Table(w, rows...)
	if len(methods) > 0 {
		fmt.Fprintln(w)
		printMethods(env, w, methods)
	}
}

// haLoad formats a node's CPU and memory usage.
func haLoad(l *api.HALoad) string {
	switch {
	case l == nil:
		return ""
	case !l.Measured:
		return "not measured"
	}
	return fmt.Sprintf("%.2f of %s, %s of %s", l.CPU, output.Plural(l.CPUs, "CPU"), units.FormatBytes(l.MemoryMiB<<20),
		units.FormatBytes(l.MaxMemoryMiB<<20))
}

func haNodeState(env *command.Env, n api.HANodeStatus) string {
	parts := []string{n.State}
	switch n.Mode {
	case "":
	case "maintenance":
		parts = append(parts, "maintenance")
	default:
		parts = append(parts, "shutting down ("+n.Mode+")")
	}
	if n.Disarm != "" {
		parts = append(parts, "DISARMED ("+describeDisarm(env, n.Disarm, n.Until)+")")
	}
	if n.Quarantine != "" {
		parts = append(parts, "quarantine")
	}
	if n.Lost != "" {
		parts = append(parts, "lost "+n.Lost)
	}
	return strings.Join(parts, ", ")
}

func haAcknowledge(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "acknowledge SID", Short: "Acknowledge the alarms for a guest that ran on two nodes",
		Long: "Clear the alarm on every node that raised it. First make sure that only one instance of the guest " +
			"is\nrunning, and check its disks. If it still runs twice, a new alarm is raised within seconds.",
		Example: "  sauh ha acknowledge vm:100", Args: command.Args("SID"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := pveconf.ParseSID(args[0])
			if err != nil {
				return fmt.Errorf("invalid guest %q: expected an ID such as vm:100 or 100", args[0])
			}
			st, err := c.HAStatus(ctx)
			if err != nil {
				return err
			}
			found := false
			for _, a := range st.Alarms { // the argument may be a bare ID
				if guest, _ := pveconf.ParseSID(a.SID); guest != id {
					continue
				}
				for _, node := range a.SeenBy {
					if err := c.AcknowledgeAlarms(ctx, node, a.SID); err != nil {
						return err
					}
				}
				env.Say("alarm for %s acknowledged on %s", a.SID, strings.Join(a.SeenBy, ", "))
				found = true
			}
			if !found {
				return fmt.Errorf("no alarm for %s on any reachable node", args[0])
			}
			return nil
		}),
	}
}

func haExplain(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "explain SID", Short: "Explain the state, placement and recovery target of an HA resource",
		Example: "  sauh ha explain vm:100", Args: command.Args("SID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := c.HAExplain(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(e, func(w io.Writer) { printExplanation(env, w, e) })
	})
	return cmd
}

func printExplanation(env *command.Env, w io.Writer, e api.HAExplanation) {
	status := e.Status
	if status == "" {
		status = "not evaluated yet"
	}
	if e.Target != "" {
		status += " to " + e.Target
	}
	output.Fields(w, "Guest", e.SID, "Requested", e.State, "Status", status, "Node", e.Node, "Since",
		env.FormatTime(e.Since), "Reason", e.Reason,
		"Start blocked", e.Hold, "Protected", formatVerdict(e.Protection), "Pending command", e.Command,
		"Failed starts",
		output.Number(e.Failures),
		"Failed nodes", strings.Join(e.Tried, ", "), "Failed migrations", output.Number(e.MoveFailures), "Returns to",
		e.Away)
	if e.Status == "error" {
		fmt.Fprintf(w, "HA does not start a guest in this state. Fix the cause, "+
			"run `sauh ha set %s --state disabled`, then `sauh ha set %[1]s --state started`.\n", e.SID)
	}
	for _, r := range e.Rules {
		fmt.Fprintln(w, "Rule "+r)
	}
	if e.Protection != nil {
		printLeftBehind(w, *e.Protection)
	}
	rows := [][]string{{"NODE", "VERDICT", "REASON"}}
	for _, v := range e.Nodes {
		word := "no"
		switch {
		case v.Chosen:
			word = "selected"
		case v.OK:
			word = "possible"
		}
		rows = append(rows, []string{v.Node, word, v.Reason})
	}
	if len(e.Nodes) > 0 {
		fmt.Fprintf(w, "\nIf %s failed now:\n", cmp.Or(e.Node, "its node"))
		output.Table(w, rows...)
	}
	if len(e.Log) == 0 {
		return
	}
	fmt.Fprintln(w, "\nRecent decisions:")
	rows = [][]string{{"TIME", "BY", "STATUS", "NODE", "TO", "REASON"}}
	for _, d := range e.Log {
		rows = append(rows, []string{env.FormatTime(d.Unix), d.By, d.State, d.Node, d.Target, d.Reason})
	}
	output.Table(w, rows...)
}

func haWhatIf(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "what-if NODE[,NODE]", Short: "Show the recovery plan for a failure of the given nodes",
		Long: "Show where each HA resource would be recovered, and which ones could not be. The plan comes from " +
			"the\nsame planner as a real recovery. The command changes nothing.",
		Example: "  sauh ha what-if n2\n  sauh ha what-if n2,n3\n  sauh ha what-if n2 --maintenance",
		Args:    command.Args("NODE"),
	}
	maintenance := cmd.Flags().Bool("maintenance", false, "show the plan for maintenance mode and a drain instead")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		nodes := strings.Split(args[0], ",")
		if slices.Contains(nodes, "") {
			return command.UsageError(cmd, "%q contains an empty node name: expected a list such as n2,n3", args[0])
		}
		plan, show := c.HAWhatIf, printPlan
		if *maintenance {
			plan, show = c.HAMaintenancePlan, printMaintenancePlan
		}
		p, err := plan(ctx, nodes)
		if err != nil {
			return err
		}
		return out.Print(p, func(w io.Writer) { show(w, p) })
	})
	return cmd
}

func printPlan(w io.Writer, p api.HAPlan) {
	recovered, lost := 0, 0
	for _, g := range slices.Concat(p.Moves, p.Down) {
		if g.To != "" {
			recovered++
		} else if g.Wanted {
			lost++
		}
	}
	when := "If " + output.Enumerate(p.Lost) + " failed"
	if !p.Quorate {
		fmt.Fprintf(w, "%s, THE REMAINING NODES WOULD HAVE NO QUORUM and would recover nothing.\n", when)
		for _, g := range p.Frozen {
			fmt.Fprintf(w, "  %s: %s\n", g.SID, g.Reason)
		}
		when = "Once quorum returned"
	}
	if recovered+lost == 0 {
		fmt.Fprintf(w, "%s, no HA resource would need recovery.\n", when)
	} else {
		fmt.Fprintf(w, "%s, %s would be recovered and %d would not.\n", when,
			output.Plural(recovered, "HA resource"), lost)
	}
	if len(p.Moves) > 0 {
		rows := [][]string{{"SID", "FROM", "TO", "REASON"}}
		for _, mv := range p.Moves {
			if mv.Replica {
				mv.Reason += "; from a replica (data loss: " + dataLoss(mv.LossSeconds) + ")"
			}
			rows = append(rows, []string{mv.SID, mv.From, cmp.Or(mv.To, "NONE"), mv.Reason})
		}
		fmt.Fprintln(w)
		output.Table(w, rows...)
	}
	if len(p.Down) > 0 {
		rows := [][]string{{"SID", "NODE", "REASON FOR NO RECOVERY"}}
		for _, d := range p.Down {
			rows = append(rows, []string{d.SID, d.From, d.Reason})
		}
		fmt.Fprintln(w)
		output.Table(w, rows...)
	}
}
