package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// leaveKey is Ctrl-], as in telnet and virsh.
const leaveKey = 0x1d

func vmConsole(env *command.Env) *cobra.Command {
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "console VMID", Short: "Attach to a guest's serial console (Ctrl-] to detach)", Args: command.Args("VMID"),
		Long: "If standard input is not a terminal, it is sent to the guest unchanged, and the guest's output is\n" +
			"printed until the guest stops or --for expires.",
		Example: "  sauh vm console 100\n  echo reboot | sauh vm console 100 --for 5s",
	}
	cmd.Flags().DurationVar(&limit, "for", 0, "detach after this duration; 0 means no limit")
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		if limit > 0 {
			var stop context.CancelFunc
			ctx, stop = context.WithTimeout(ctx, limit)
			defer stop()
		}
		port, err := c.Console(ctx, node, id)
		if err != nil {
			return err
		}
		return console(ctx, env, port, node, id)
	})
	return cmd
}

// console joins the terminal and the port until the guest's end closes, the leave key is
// pressed or ctx is done, all of which are good ends.
func console(ctx context.Context, env *command.Env, port io.ReadWriteCloser, node string, id model.VMID) error {
	fd, tty := output.Terminal(env.Stdin)
	if tty {
		state, err := term.MakeRaw(fd)
		if err != nil {
			_ = port.Close()
			err = fmt.Errorf("set the terminal to raw mode: %w", err)
			return fmt.Errorf("console of guest %d: %w", id, err)
		}
		defer func() { _ = term.Restore(fd, state) }()
		fmt.Fprintf(env.Stderr, "connected to guest %d on node %s; press Ctrl-] to detach\r\n", id, node)
		defer fmt.Fprintf(env.Stderr, "\r\ndetached from the console of guest %d\r\n", id)
	}
	if !tty {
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
		if inErr = typeInto(ctx, env, port, tty); inErr != nil || tty {
			cancel()
		}
	})
	_, outErr := io.Copy(env.Stdout, port)
	ended := ctx.Err() != nil // by us: what the copy says of it means nothing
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

// typeInto copies standard input to the port until it ends or, on a terminal, the leave key comes.
func typeInto(ctx context.Context, env *command.Env, port io.Writer, tty bool) error {
	buf := make([]byte, 4096)
	for {
		if ok, err := command.WaitReadable(ctx, env.Stdin); !ok {
			return err
		}
		n, err := env.Stdin.Read(buf)
		keys := buf[:n]
		leave := -1
		if tty {
			leave = bytes.IndexByte(keys, leaveKey)
		}
		if leave >= 0 {
			keys = keys[:leave]
		}
		if len(keys) > 0 {
			if _, werr := port.Write(keys); werr != nil {
				return nil // the other copy knows why
			}
		}
		if leave >= 0 || errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
