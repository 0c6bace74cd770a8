package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func eventCommand(env *command.Env) *cobra.Command {
	var after int64
	var asJSON bool
	cmd := &cobra.Command{
		Use: "event", Short: "Stream cluster events",
		Example: "  sauh event\n  sauh event --output json | jq .id\n  sauh event --after 4711", Args: command.Args(),
		Long: "Print cluster events until you press Ctrl-C: changes to guests, nodes, HA and configuration files,\n" +
			"and the start and end of tasks.\n\nEach line reports only that an object changed. Use other commands to " +
			"show its current state.",
	}
	cmd.Flags().Int64Var(&after, "after", 0, "first replay the events after this revision, if they are still available")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line (same as --output json)")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if after < 0 {
			return command.UsageError(cmd, "--after must be a non-negative revision, not %d", after)
		}
		format := out.Format
		if asJSON {
			format = "json"
		}
		last, err := c.Events(ctx, after, func(e api.Event) { printEvent(env, e, format) })
		if ctx.Err() != nil { // Ctrl-C is the normal way to stop
			return nil
		}
		if _, ok := errors.AsType[*client.UnreachableError](err); ok && last > 0 {
			return fmt.Errorf("the agent closed the connection; resume with 'sauh event --after %d'", last)
		}
		return err
	})
	return cmd
}

// printEvent prints an event as a line of text or JSON, or as a YAML document.
func printEvent(env *command.Env, e api.Event, format string) {
	if format != "table" {
		text, err := json.Marshal(e)
		if format == "yaml" {
			b := bytes.NewBufferString("---\n")
			err = output.YAML(b, e)
			text = bytes.TrimSpace(b.Bytes())
		}
		if err != nil {
			panic(err) // numbers and strings always marshal
		}
		fmt.Fprintf(env.Stdout, "%s\n", text)
		return
	}
	// a UPID ends with a colon
	what := strings.TrimSuffix(output.OneLine(e.Kind+" "+e.ID), ":") + ": " + describeEvent(e)
	if e.Kind == api.EventLost {
		what = fmt.Sprintf("some events before revision %d are no longer available; reload the current state",
			e.Revision)
	}
	env.Say("%s  %d  %s", env.FormatTime(e.Time), e.Revision, what)
}

func describeEvent(e api.Event) string {
	switch {
	case e.Kind == api.EventTask:
		return strings.TrimSuffix(e.Change+": "+e.Status, ": ")
	case e.Change == "moved":
		return "moved to node " + e.Node
	case e.Change == "state" && e.Node != "":
		return "state changed on node " + e.Node
	case e.Change == "state":
		return "state changed"
	case e.Node != "":
		return e.Change + " on node " + e.Node
	}
	return e.Change
}
