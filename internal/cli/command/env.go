package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// Env is the environment in which commands run. Commands use it instead of the process's streams, variables and clock.
type Env struct {
	Version model.Version
	Stdin   io.Reader
	// Stdout changes between the frames of --watch, so a command must read it when it runs.
	Stdout io.Writer
	Stderr io.Writer
	Getenv func(string) string
	Now    func() time.Time
	// Socket is the socket of the local agent (the per-node daemon) unless SAUH_SOCKET is set; "" means
	// [client.DefaultSocket].
	Socket string
	// Dispatch runs another command line in this environment. It is set before any command runs.
	Dispatch func(ctx context.Context, args ...string) error
}

// LocalClient returns a client for the agent on this machine.
func (env *Env) LocalClient() *client.Client {
	return client.New(client.Options{Socket: cmp.Or(env.Getenv("SAUH_SOCKET"), env.Socket), Warn: env.serverWarning})
}

func (env *Env) serverWarning(text string) { env.Warn("WARN: " + text) }

// Client returns a client for the local agent or, if this user cannot reach one, for the cluster that the user has
// logged in to. The caller closes it.
func (env *Env) Client() (*client.Client, error) {
	l, remote, err := env.RemoteLogin()
	if err != nil || !remote {
		return env.LocalClient(), err
	}
	o := l.options()
	o.Warn = env.serverWarning
	return client.New(o), nil
}

// RemoteLogin returns the saved login and true if commands go to a remote cluster instead of the local agent.
func (env *Env) RemoteLogin() (l Login, remote bool, err error) {
	socket := cmp.Or(env.Socket, client.DefaultSocket)
	if env.Getenv("SAUH_SOCKET") != "" || unix.Access(socket, unix.W_OK) == nil {
		return l, false, nil
	}
	// A stopped agent leaves its directory behind. Root's commands on that node must not go to another cluster.
	if _, err := os.Stat(filepath.Dir(socket)); err == nil && os.Geteuid() == 0 {
		return l, false, nil
	}
	l, err = env.ReadLogin()
	if errors.Is(err, fs.ErrNotExist) {
		return l, false, nil
	}
	return l, err == nil, err
}

// WithClient turns run into a cobra RunE function that opens a client and closes it afterwards.
func (env *Env) WithClient(run func(ctx context.Context, c *client.Client, args []string) error) func(
	*cobra.Command, []string,
) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := env.Client()
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd.Context(), c, args)
	}
}

// Say prints a line to standard output, with control characters escaped.
func (env *Env) Say(format string, args ...any) {
	fmt.Fprintln(env.Stdout, output.Escape(fmt.Sprintf(format, args...)))
}

// FormatTime formats Unix seconds in the user's time zone. It returns "" for 0.
func (env *Env) FormatTime(unix int64) string {
	if unix == 0 {
		return ""
	}
	return time.Unix(unix, 0).In(env.Now().Location()).Format("2006-01-02 15:04:05")
}
