package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// defaultWatchInterval applies to --watch without a value.
	defaultWatchInterval = 2 * time.Second
	// minWatchInterval keeps a typo from overloading the agent (the per-node daemon).
	minWatchInterval = 200 * time.Millisecond
)

// watchableVerbs returns the names of the commands that show changing state.
func watchableVerbs() []string {
	return []string{"list", "status", "health", "pending", "content", "snapshots", "explain", "doctor"}
}

// addWatch gives --watch to every command below cmd that shows a state.
func addWatch(env *command.Env, cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		if sub.Name() != "sim" { // its lists are static
			addWatch(env, sub)
		}
	}
	if cmd.RunE == nil || cmd.Flags().Lookup("output") == nil || !slices.Contains(watchableVerbs(), cmd.Name()) {
		return
	}
	every := cmd.Flags().Duration("watch", 0,
		"refresh until Ctrl-C, every 2s or at the given interval, such as --watch=10s")
	cmd.Flags().Lookup("watch").NoOptDefVal = defaultWatchInterval.String()
	once := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("watch") {
			return once(cmd, args)
		}
		if *every < minWatchInterval {
			return command.UsageError(cmd, "--watch must be at least %s, not %s", minWatchInterval, *every)
		}
		w := &watch{env: env, out: env.Stdout, format: cmd.Flags().Lookup("output").Value.String()}
		if cmd.Flags().Changed("json") { // same as --output json
			w.format = "json"
		}
		return w.run(cmd.Context(), *every, func() error {
			cmd.SetOut(env.Stdout)
			return once(cmd, args)
		})
	}
}

// watch prints a command's output repeatedly: in place on a terminal, and otherwise one frame after another.
type watch struct {
	env        *command.Env
	out        io.Writer
	format     string // the value of --output
	frameShown bool   // a frame has been shown
}

// run returns nil on Ctrl-C. A transient error is displayed like output, unless it occurs in the first frame.
func (w *watch) run(ctx context.Context, every time.Duration, once func() error) error {
	defer func() { w.env.Stdout = w.out }()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		text, err := w.frame(once)
		var found command.ExitStatus
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil, errors.As(err, &found): // `sauh doctor` reports findings in its exit status
		case !w.frameShown || !isTransient(err):
			return err
		case w.format != "table":
			fmt.Fprintln(w.env.Stderr, "sauh: "+output.Escape(errorMessage(err)))
			text = ""
		default:
			text = output.Escape(errorMessage(err)) + "\n"
		}
		if err := w.show(text); err != nil {
			return err
		}
		w.frameShown = true
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// frame returns what the command prints.
func (w *watch) frame(once func() error) (string, error) {
	var b bytes.Buffer
	w.env.Stdout = &b
	if _, ok := w.out.(output.Screen); ok {
		w.env.Stdout = output.Screen{Writer: &b}
	}
	err := once()
	return b.String(), err
}

// isTransient reports whether a retry may succeed.
func isTransient(err error) bool {
	var unreachable *client.UnreachableError
	return errors.As(err, &unreachable) || errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrNoQuorum)
}

// Terminal control sequences: turn line wrapping off and on, move the cursor to the top, and erase below the cursor.
const (
	wrapOff, wrapOn = "\x1b[?7l", "\x1b[?7h"
	toTop           = "\x1b[H"
	eraseBelow      = "\x1b[J"
)

func (w *watch) show(text string) error {
	fd, tty := output.Terminal(w.out)
	if !tty || w.format != "table" {
		if w.frameShown && text != "" {
			text = map[string]string{"table": "\n", "yaml": "---\n"}[w.format] + text
		}
		_, err := io.WriteString(w.out, text) // a closed pipe stops the watch
		return err
	}
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	lines = append([]string{w.env.Now().Format("2006-01-02 15:04:05") + "  (press Ctrl-C to exit)", ""}, lines...)
	if _, height, err := term.GetSize(fd); err == nil && height > 1 && len(lines) >= height {
		lines = lines[:height-1]
	}
	begin := toTop
	if !w.frameShown {
		begin += eraseBelow
	}
	_, err := io.WriteString(w.out,
		wrapOff+begin+strings.Join(lines, output.EraseRest+"\n")+output.EraseRest+"\n"+eraseBelow+wrapOn)
	return err
}
