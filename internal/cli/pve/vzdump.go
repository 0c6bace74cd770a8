package pve

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

const vzdumpCall = "POST /nodes/{node}/vzdump"

func vzdumpCommand(env *command.Env) *cobra.Command {
	return newCommand(env, pveCommand{
		args: "VMID...", call: vzdumpCall, short: "Back up guests of this node", do: runVZDump,
		example: "100 101 --storage backups --compress zstd", options: "node maxfiles",
		localOptions: []string{"node", "maxfiles"},
	}, "vzdump", "vzdump")
}

// runVZDump starts a backup and prints the task's log, as Proxmox VE's command does. As in Proxmox VE, --node makes it
// do nothing on other nodes, so that all nodes can share a crontab.
func runVZDump(r *pveRun) error {
	toStdout := pveBool(r.params.Get("stdout")) == "1"
	if r.localOptions.Has("node") {
		status, err := r.c.ClusterStatus(r.ctx)
		if err != nil {
			return err
		}
		// empty output must not look like a backup
		if other := status.Local != r.localOptions.Get("node"); other && toStdout {
			return fmt.Errorf("this is node %s; run vzdump --stdout on node %s",
				status.Local, r.localOptions.Get("node"))
		} else if other {
			return nil
		}
	}
	if err := completeVZDump(r); err != nil {
		return err
	}
	if toStdout {
		return dumpToStdout(r)
	}
	upid, err := startVZDump(r)
	if err != nil {
		return err
	}
	err = followVZDump(r, upid, r.env.Stdout)
	if r.ctx.Err() != nil {
		return fmt.Errorf("interrupted: the backup is still running; stop it with 'sauh task cancel %s'", upid)
	}
	return err
}

// completeVZDump converts the arguments, relative paths and --maxfiles to API parameters.
func completeVZDump(r *pveRun) error {
	if ids := append(r.params["vmid"], r.rest...); len(ids) > 0 {
		r.params.Set("vmid", strings.Join(ids, ","))
	}
	// the agent (the per-node daemon) has another working directory
	for _, key := range []string{"dumpdir", "script", "tmpdir"} {
		if r.params.Get(key) == "" || !r.c.Local() {
			continue
		}
		path, err := filepath.Abs(r.params.Get(key))
		if err != nil {
			return err
		}
		r.params.Set(key, path)
	}
	switch keep := r.localOptions.Get("maxfiles"); { // Proxmox VE 8 and earlier
	case !r.localOptions.Has("maxfiles"):
	case r.params.Has("prune-backups"):
		r.env.Warn("NOTE: maxfiles has no effect: prune-backups is set too")
	case keep == "" || strings.Trim(keep, "0123456789") != "":
		return command.UsageError(r.cmd, "--maxfiles must be the number of backups to keep, or 0 for all")
	case strings.Trim(keep, "0") == "":
		r.params.Set("prune-backups", "keep-all=1")
	default:
		r.params.Set("prune-backups", "keep-last="+keep)
	}
	return nil
}

func startVZDump(r *pveRun) (upid string, err error) {
	data, err := r.call(vzdumpCall)
	if err != nil {
		return "", err
	}
	if err := json.Unmarshal(data, &upid); err != nil {
		return "", fmt.Errorf("read the task ID: %w", err)
	}
	return upid, nil
}

// repeatsArchive matches Sauh's own two lines that name a guest's archive.
var repeatsArchive = regexp.MustCompile(`^\d\S+ \S+ (creating archive|created) .*vzdump-(qemu|lxc)-`)

// followVZDump prints the log until the task ends.
//
// Proxmox VE names the archive in exactly one line. Scripts written for it take the last word of each line that has the
// archive's extension, and strip the quotes. Sauh's log names the archive in two more lines, which scripts written for
// Sauh read. followVZDump appends an empty quoted word to those two, so that the Proxmox VE scripts still get exactly
// one path.
func followVZDump(r *pveRun, upid string, out io.Writer) error {
	if pveBool(r.params.Get("quiet")) == "1" {
		out = io.Discard
	}
	return r.c.WaitTask(r.ctx, upid, func(line string) {
		if repeatsArchive.MatchString(line) {
			line += " ''"
		}
		fmt.Fprintln(out, output.Escape(line))
	}, nil)
}

// dumpToStdout succeeds only if the task does, and the whole archive has been written.
func dumpToStdout(r *pveRun) error {
	if _, tty := output.Terminal(r.env.Stdout); tty {
		return errors.New(
			"standard output is a terminal, which would damage the archive; redirect it to a file or a pipe",
		)
	}
	p, err := r.openPipe()
	if err != nil {
		return err
	}
	defer p.close()
	r.params.Set("dumpdir", p.address)
	upid, err := startVZDump(r)
	if err != nil {
		return err
	}
	received := make(chan error, 1)
	go func() { received <- p.receive(r.env.Stdout) }() // not waited for after Ctrl-C: its writes cannot be interrupted
	err = followVZDump(r, upid, r.env.Stderr)
	select {
	case cause := <-received:
		if r.ctx.Err() == nil {
			return cmp.Or(cause, err)
		}
	case <-r.ctx.Done():
	}
	// Cancel the task. If it has not begun to write, it does not notice the closed pipe, and would still shut down the
	// guest.
	const cancelTimeout = 5 * time.Second
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), cancelTimeout)
	defer cancel()
	return errors.Join(errors.New("interrupted: the archive is incomplete"), r.c.CancelTask(ctx, upid))
}
