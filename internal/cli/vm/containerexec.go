package vm

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// execution is one `sauh ct exec` or `sauh ct enter`.
type execution struct {
	env          guestEnv
	cmd          *cobra.Command
	request      api.ExecRequest
	tty, noStdin bool
}

func newExecution(env guestEnv, cmd *cobra.Command) *execution {
	x := &execution{env: env, cmd: cmd}
	cmd.Flags().StringArrayVar(&x.request.Env, "env", nil, "set an environment variable as NAME=VALUE; can be repeated")
	return x
}

func ctExec(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "exec VMID COMMAND...", Short: "Run a command in a container",
		Long: `The command runs as root, without a shell, and its exit status becomes that of sauh. It gets a
terminal if standard input and output are terminals. Flags for sauh go before COMMAND.`,
		Example: "  sauh ct exec 200 df -h /\n  sauh ct exec 200 --env LANG=C -- sh -c 'ls /etc | wc -l'\n" +
			"  tar -c site | sauh ct exec 200 tar -x -C /srv",
		Args: atLeast("VMID", "COMMAND"),
	}
	x, flags := newExecution(env, cmd), cmd.Flags()
	flags.BoolVarP(&x.tty, "tty", "t", false, "always give the command a terminal; --tty=false never does")
	flags.BoolVarP(&x.noStdin, "no-stdin", "n", false, "do not read standard input")
	flags.SetInterspersed(false) // the flags after COMMAND are its own
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := flags.Parse(args[1:]); err != nil { // the flags between VMID and COMMAND
			return cmd.FlagErrorFunc()(cmd, err)
		}
		if flags.Changed("help") {
			return cmd.Help()
		}
		if x.request.Command = flags.Args(); len(x.request.Command) == 0 {
			return command.UsageError(cmd, "%s needs COMMAND", cmd.CommandPath())
		}
		return onGuest(env, x.run)(cmd, args[:1])
	}
	return cmd
}

func ctEnter(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "enter VMID", Short: "Open root's shell in a container", Example: "  sauh ct enter 200",
		Long: "The shell needs no password, and no network in the container.", Args: command.Args("VMID"),
	}
	cmd.RunE = onGuest(env, newExecution(env, cmd).run)
	return cmd
}

func (x *execution) run(ctx context.Context, c *client.Client, node string, id model.VMID) error {
	for _, entry := range x.request.Env {
		if name, _, ok := strings.Cut(entry, "="); !ok || name == "" {
			return command.UsageError(x.cmd, "--env must be NAME=VALUE, not %q", entry)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := x.request
	r.Stdout, r.Stderr = x.env.Stdout, x.env.Stderr
	if !x.noStdin {
		r.Stdin = command.CancelableReader(ctx, x.env.Stdin)
	}
	fd, interactive := output.Terminal(x.env.Stdin)
	interactive = interactive && !x.noStdin
	useTTY := x.tty
	if !x.cmd.Flags().Changed("tty") {
		_, useTTY = output.Terminal(x.env.Stdout)
		useTTY = useTTY && interactive
	}
	if useTTY {
		r.Terminal = terminalSize(fd)
		if name := x.env.Getenv("TERM"); name != "" {
			r.Env = append([]string{"TERM=" + name}, r.Env...)
		}
	}
	if useTTY && interactive {
		state, err := term.MakeRaw(fd)
		if err != nil {
			return fmt.Errorf("set the terminal to raw mode: %w", err)
		}
		defer func() { _ = term.Restore(fd, state) }()
		var stop func()
		r.Resize, stop = followSize(ctx, fd)
		defer stop()
	}
	status, err := c.Exec(ctx, node, id, r)
	if err == nil && status != 0 {
		return command.ExitStatus(status)
	}
	return err
}

// terminalSize returns the size of a terminal, or the customary one if it is unknown.
func terminalSize(fd int) *api.TerminalSize {
	columns, rows, err := term.GetSize(fd)
	if err != nil || columns == 0 || rows == 0 {
		columns, rows = 80, 24
	}
	return &api.TerminalSize{Columns: columns, Rows: rows}
}

// followSize reports a terminal's new sizes until stop is called.
func followSize(ctx context.Context, fd int) (_ <-chan api.TerminalSize, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	sizes, changed := make(chan api.TerminalSize), make(chan os.Signal, 1)
	signal.Notify(changed, syscall.SIGWINCH)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			select {
			case <-changed:
				select {
				case sizes <- *terminalSize(fd):
				case <-ctx.Done():
				}
			case <-ctx.Done():
			}
		}
	})
	return sizes, func() {
		signal.Stop(changed)
		cancel()
		wg.Wait()
	}
}
