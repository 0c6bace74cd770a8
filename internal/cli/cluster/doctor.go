package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/spf13/cobra"

	examine "sauh.dev/sauh/internal/agent/doctor"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// The exit statuses of `sauh doctor` when something is wrong. 1 is for an examination that failed.
const (
	foundWarnings exitStatus = 2
	foundErrors   exitStatus = 3
)

func (m *Main) doctorCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "doctor [NODE]", Short: "Look for what is wrong or risky, and say what to do about it",
		Long: "Every node looks at itself and at its way to the others, for a few seconds; with NODE that one alone. While no agent runs here, this machine is looked at.\n" +
			"Nothing is changed. The exit status is 0 if nothing is wrong (there may be notes), 2 after warnings, 3 after errors, and 1 if nobody could look.",
		Example: "  sauh doctor\n  sauh doctor n2 --json", Args: takesOptional(0, "NODE"),
	}
	out := m.outputFlag(cmd)
	short := cmd.Flags().Bool("json", false, "the same as --output json")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *short {
			out.format = "json"
		}
		e, err := m.examine(cmd.Context(), strings.Join(args, ""))
		if err != nil {
			return err
		}
		if err := out.print(e, func(w io.Writer) { printExamination(w, e) }); err != nil {
			return err
		}
		switch doctor.Worst(e.Findings) {
		case doctor.Error:
			return foundErrors
		case doctor.Warning:
			return foundWarnings
		case doctor.Note:
		}
		return nil
	}
	return cmd
}

// examine asks the agent, and looks at this machine itself if there is none and nobody asked for another node.
func (m *Main) examine(ctx context.Context, node string) (api.Examination, error) {
	c, err := m.client()
	if err != nil {
		return api.Examination{}, err
	}
	defer c.Close()
	var e api.Examination
	noAgent := false
	examine.Patiently(ctx, func() bool {
		e, err = c.Doctor(ctx, node)
		var gone *client.UnreachableError
		noAgent = errors.As(err, &gone) && !strings.HasPrefix(gone.Address, "https://") && !errors.Is(err, fs.ErrPermission)
		return noAgent || errors.Is(err, model.ErrUnavailable) // as while it takes its place in the cluster
	})
	if node != "" || m.Examine == nil || !noAgent {
		return e, err
	}
	f := doctor.Facts{Nodes: []doctor.Node{m.Examine(ctx)}, Now: m.Now()}
	return api.Examination{Findings: doctor.Judge(f), Nodes: f.Nodes}, ctx.Err()
}

// printExamination writes a paragraph for each finding, and a last line that counts them.
func printExamination(w io.Writer, e api.Examination) {
	count := map[doctor.Severity]int{}
	for _, f := range e.Findings {
		count[f.Severity]++
		fmt.Fprintf(w, "%-9s%s [%s]\n", f.Severity, f.Says, f.Code)
		where := strings.Join(f.Nodes, ", ")
		if where != "" && f.Reason != "" {
			where += ": "
		}
		if where += f.Reason; where != "" {
			fmt.Fprintf(w, "%9s%s\n", "", oneLine(where))
		}
		fmt.Fprintf(w, "%9s%s\n\n", "", f.Do)
	}
	found := "nothing is wrong"
	if count[doctor.Error]+count[doctor.Warning] > 0 {
		found = plural(count[doctor.Error], "error") + " and " + plural(count[doctor.Warning], "warning")
	}
	fmt.Fprintf(w, "%s looked at: %s\n", plural(len(e.Nodes), "node"), found)
}
