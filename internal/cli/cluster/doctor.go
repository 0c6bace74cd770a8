package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// The exit statuses of `sauh doctor` for findings. 1 means that the checks could not run.
const (
	foundWarnings command.ExitStatus = 2
	foundErrors   command.ExitStatus = 3
)

// Examiner runs the checks of `sauh doctor` on this machine without an agent (the per-node daemon).
type Examiner func(ctx context.Context) doctor.Node

// startupWait is how long `sauh doctor` retries an agent that may still be starting, and startupPoll is how often.
const startupWait, startupPoll = 2 * time.Second, 100 * time.Millisecond

func doctorCommand(env *command.Env, local Examiner) *cobra.Command {
	cmd := &cobra.Command{
		Use: "doctor [NODE]", Short: "Check the cluster for problems and suggest fixes",
		Long: `Each node checks itself and its connections to the other nodes, which takes a few seconds. With
NODE, only that node is checked. If no agent is running here, only this host is checked.
The command changes nothing.

The exit status is 0 if there are no problems (notes are allowed), 2 for warnings, 3 for errors,
and 1 if the checks could not run.`,
		Example: "  sauh doctor\n  sauh doctor n2 --json", Args: command.OptionalArgs(0, "NODE"),
	}
	out := env.OutputFlag(cmd)
	short := cmd.Flags().Bool("json", false, "same as --output json")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *short {
			out.Format = "json"
		}
		e, err := examine(cmd.Context(), env, local, strings.Join(args, ""))
		if err != nil {
			return err
		}
		if err := out.Print(e, func(w io.Writer) { printExamination(w, e) }); err != nil {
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

// examine runs the checks through the agent. If there is no agent and no node was specified, it checks this machine
// directly.
func examine(ctx context.Context, env *command.Env, local Examiner, node string) (api.Examination, error) {
	c, err := env.Client()
	if err != nil {
		return api.Examination{}, err
	}
	defer c.Close()
	var e api.Examination
	noAgent := false
	wait.Retry(ctx, startupWait, startupPoll, func() bool {
		e, err = c.Doctor(ctx, node)
		var unreachable *client.UnreachableError
		noAgent = errors.As(err, &unreachable) && !strings.HasPrefix(unreachable.Address, "https://") &&
			!errors.Is(err, fs.ErrPermission)
		return noAgent || errors.Is(err, model.ErrUnavailable) // for example while it rejoins the cluster
	})
	if node != "" || local == nil || !noAgent {
		return e, err
	}
	f := doctor.Facts{Nodes: []doctor.Node{local(ctx)}, Now: env.Now()}
	return api.Examination{Findings: doctor.Evaluate(f), Nodes: f.Nodes}, ctx.Err()
}

// printExamination writes a paragraph for each finding, and a last line that counts them.
func printExamination(w io.Writer, e api.Examination) {
	count := map[doctor.Severity]int{}
	for _, f := range e.Findings {
		count[f.Severity]++
		fmt.Fprintf(w, "%-9s%s [%s]\n", f.Severity, f.Summary, f.Code)
		where := strings.Join(f.Nodes, ", ")
		if where != "" && f.Reason != "" {
			where += ": "
		}
		if where += f.Reason; where != "" {
			fmt.Fprintf(w, "%9s%s\n", "", output.OneLine(where))
		}
		fmt.Fprintf(w, "%9s%s\n\n", "", f.Remedy)
	}
	found := "no problems found"
	if count[doctor.Error]+count[doctor.Warning] > 0 {
		found = output.Plural(count[doctor.Error], "error") + " and " + output.Plural(count[doctor.Warning], "warning")
	}
	fmt.Fprintf(w, "%s checked: %s\n", output.Plural(len(e.Nodes), "node"), found)
}
