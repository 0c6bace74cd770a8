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
	// watchPeriod is what --watch alone means.
	watchPeriod = 2 * time.Second
	// watchLeast keeps a slip of the fingers from keeping an agent busy.
	watchLeast = 200 * time.Millisecond
)

// watchable are the verbs that show what changes by itself.
func watchable() []string {
	return []string{"list", "status", "health", "pending", "content", "snapshots", "explain", "doctor"}
}

// addWatch gives --watch to every command below cmd that shows a state.
func addWatch(env *command.Env, cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		if sub.Name() != "sim" { // what it lists does not change
			addWatch(env, sub)
		}
	}
	if cmd.RunE == nil || cmd.Flags().Lookup("output") == nil || !slices.Contains(watchable(), cmd.Name()) {
		return
	}
	every := cmd.Flags().Duration("watch", 0, "refresh until Ctrl-C, every 2s or at the given interval, such as --watch=10s")
	cmd.Flags().Lookup("watch").NoOptDefVal = watchPeriod.String()
	once := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("watch") {
			return once(cmd, args)
		}
		if *every < watchLeast {
			return command.UsageError(cmd, "--watch must be at least %s, not %s", watchLeast, *every)
		}
		w := &watch{env: env, out: env.Stdout, format: cmd.Flags().Lookup("output").Value.String()}
		if cmd.Flags().Changed("json") { // which means the same
			w.format = "json"
		}
		return w.run(cmd.Context(), *every, func() error {
			cmd.SetOut(env.Stdout)
			return once(cmd, args)
		})
	}
}

// watch shows what a command prints again and again: on a terminal in the same place, and elsewhere one after the other.
type watch struct {
	env    *command.Env
	out    io.Writer
	format string // as for --output
	seen   bool   // something was shown
}

// run returns nil at Ctrl-C. An agent that does not answer is part of what one watches, unless it did not even at first.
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
		case err == nil, errors.As(err, &found): // as `sauh doctor` ends
		case !w.seen || !passing(err):
			return err
		case w.format != "table":
			fmt.Fprintln(w.env.Stderr, "sauh: "+output.Escape(sentence(err)))
			text = ""
		default:
			text = output.Escape(sentence(err)) + "\n"
		}
		if err := w.show(text); err != nil {
			return err
		}
		w.seen = true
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

// passing reports whether it may be better in a moment.
func passing(err error) bool {
	var lost *client.UnreachableError
	return errors.As(err, &lost) || errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrNoQuorum)
}

// What a terminal is told: lines that are too long end at its edge, or go on in the next one again; begin at the top; forget what is below.
const (
	wrapOff, wrapOn = "\x1b[?7l", "\x1b[?7h"
	toTop           = "\x1b[H"
	eraseBelow      = "\x1b[J"
)

func (w *watch) show(text string) error {
	fd, tty := output.Terminal(w.out)
	if !tty || w.format != "table" {
		if w.seen && text != "" {
			text = map[string]string{"table": "\n", "yaml": "---\n"}[w.format] + text
		}
		_, err := io.WriteString(w.out, text) // a reader that is gone ends it
		return err
	}
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	lines = append([]string{w.env.Now().Format("2006-01-02 15:04:05") + "  (press Ctrl-C to exit)", ""}, lines...)
	if _, height, err := term.GetSize(fd); err == nil && height > 1 && len(lines) >= height {
		lines = lines[:height-1]
	}
	begin := toTop
	if !w.seen {
		begin += eraseBelow
	}
	_, err := io.WriteString(w.out, wrapOff+begin+strings.Join(lines, output.EraseRest+"\n")+output.EraseRest+"\n"+eraseBelow+wrapOn)
	return err
}
