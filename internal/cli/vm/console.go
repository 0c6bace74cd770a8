package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// parseEscape reads the key that detaches: ^X, or a character code. 0 is none.
func parseEscape(text string) (key byte, ok bool) {
	if len(text) == 2 && text[0] == '^' && text[1] >= '@' && text[1] <= 'z' {
		return text[1] & 0x1f, true
	}
	code, err := strconv.ParseUint(text, 0, 5)
	return byte(code), err == nil
}

func consoleCommand(env guestEnv) *cobra.Command {
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "console VMID", Short: "Attach to a guest's serial console (Ctrl-] to detach)", Args: command.Args("VMID"),
		Long: "If standard input is not a terminal, it is sent to the guest unchanged, and the guest's output is\n" +
			"printed until the guest stops or --for expires.",
		Example: "  sauh vm console 100\n  echo reboot | sauh vm console 100 --for 5s",
	}
	cmd.Flags().DurationVar(&limit, "for", 0, "detach after this duration; 0 means no limit")
	iface := "serial0"
	if env.isContainer() {
		cmd.Short, cmd.Example = "Attach to a container's console (Ctrl-] to detach)", "  sauh ct console 200"
		cmd.Long = "The console usually asks for a login. To run commands from a script, use 'sauh ct exec'."
	} else {
		cmd.Flags().StringVar(&iface, "iface", iface, "serial port, serial0 to serial3")
	}
	escape := cmd.Flags().String("escape", "^]", "control key that detaches, such as ^O or 0x0f; 0 disables it")
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		escapeKey, ok := parseEscape(*escape)
		if !ok && env.isContainer() { // pct also accepts the letter without ^
			escapeKey, ok = parseEscape("^" + *escape)
		}
		if !ok {
			return command.UsageError(cmd, "--escape must be a control key such as ^O or 0x0f, not %q", *escape)
		}
		if limit > 0 {
			var stop context.CancelFunc
			ctx, stop = context.WithTimeout(ctx, limit)
			defer stop()
		}
		port, err := c.SerialPort(ctx, node, id, iface)
		if err != nil {
			return err
		}
		return console(ctx, env.Env, port, node, id, escapeKey)
	})
	return cmd
}

// console connects the terminal to the port until the guest closes it, the escape key is pressed or ctx is done. None
// of these is an error.
func console(
	ctx context.Context, env *command.Env, port io.ReadWriteCloser, node string, id model.VMID, escapeKey byte,
) error {
	fd, tty := output.Terminal(env.Stdin)
	if tty {
		state, err := term.MakeRaw(fd)
		if err != nil {
			_ = port.Close()
			err = fmt.Errorf("set the terminal to raw mode: %w", err)
			return fmt.Errorf("console of guest %d: %w", id, err)
		}
		defer func() { _ = term.Restore(fd, state) }()
		how := ""
		if escapeKey != 0 {
			how = fmt.Sprintf("; press Ctrl-%c to detach", escapeKey+'@')
		}
		fmt.Fprintf(env.Stderr, "connected to guest %d on node %s%s\r\n", id, node, how)
		defer fmt.Fprintf(env.Stderr, "\r\ndetached from the console of guest %d\r\n", id)
	}
	if !tty {
		escapeKey = 0
		fmt.Fprintf(env.Stderr, "connected to guest %d on node %s until it stops; press Ctrl-C to detach\n", id, node)
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var inErr error
	wg.Go(func() {
		<-ctx.Done()
		_ = port.Close()
	})
	wg.Go(func() {
		if inErr = forwardInput(ctx, env, port, escapeKey); inErr != nil || tty {
			cancel()
		}
	})
	_, outErr := io.Copy(env.Stdout, port)
	ended := ctx.Err() != nil // cancelled locally, so the copy's error is meaningless
	cancel()
	wg.Wait()
	switch {
	case inErr != nil:
		return fmt.Errorf("console of guest %d: %w", id, inErr)
	case outErr != nil && !ended:
		return fmt.Errorf("console of guest %d: %w", id, outErr)
	}
	return nil
}

// forwardInput copies standard input to the port until EOF or the escape key; 0 means no key.
func forwardInput(ctx context.Context, env *command.Env, port io.Writer, escapeKey byte) error {
	buf := make([]byte, 4096)
	for {
		if ok, err := command.WaitReadable(ctx, env.Stdin); !ok {
			return err
		}
		n, err := env.Stdin.Read(buf)
		keys := buf[:n]
		escapeAt := -1
		if escapeKey != 0 {
			escapeAt = bytes.IndexByte(keys, escapeKey)
		}
		if escapeAt >= 0 {
			keys = keys[:escapeAt]
		}
		if len(keys) > 0 {
			if _, werr := port.Write(keys); werr != nil {
				return nil // the copy of the output reports the error
			}
		}
		if escapeAt >= 0 || errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
