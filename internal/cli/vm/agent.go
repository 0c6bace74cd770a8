package vm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// maxAgentInput is the limit on the standard input of a program in a guest, in bytes.
	maxAgentInput = 64 << 10
	// agentChunkSize is the number of bytes written to a guest's file per request. Base64 expands them by 4/3 and URL
	// encoding by up to 3, and the API accepts 512 KiB.
	agentChunkSize = 120 << 10
)

// agentCall is one run of `sauh vm agent VMID …`, which talks to qemu-guest-agent in the guest.
type agentCall struct {
	env   *command.Env
	cmd   *cobra.Command
	out   *command.Printer
	stdin bool

	c    *client.Client
	node string
	id   model.VMID
	args []string // after the command's name
}

func vmAgent(env guestEnv) *cobra.Command {
	a := agentCall{env: env.Env}
	cmd := &cobra.Command{
		Use: "agent VMID COMMAND [ARGUMENT...]", Short: "Run a guest agent command",
		Long: `The guest must have qemu-guest-agent installed and must have been started with agent=1.

  ping             Check that the guest agent responds.
  osinfo           Show operating system information.
  interfaces       List network interfaces and addresses.
  exec -- CMD ...  Run a command, print its output and return its exit status.
  read FILE        Print a file from the guest.
  write FILE       Write standard input to a file in the guest.
  freeze, thaw     Flush and freeze the file systems, or thaw them.
  trim             Discard unused disk blocks.
  password USER    Set a user's password, read from standard input.

All other guest agent commands of the Proxmox VE API (get-users, get-fsinfo, fsfreeze-status,
suspend-ram and so on) are also supported and print JSON.`,
		Example: "  sauh vm agent 100 ping\n  sauh vm agent 100 exec -- df -h /\n  sauh vm agent 100 write " +
			"/etc/motd < motd",
		Args: cobra.ArbitraryArgs,
	}
	cmd.Flags().BoolVar(&a.stdin, "stdin", false, "with exec: pass standard input to the command, up to 64 KiB")
	a.out = env.OutputFlag(cmd)
	run := onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		call := a
		call.c, call.node, call.id = c, node, id
		return call.run(ctx)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) < 2 {
			return command.UsageError(cmd, "%s needs VMID and COMMAND", cmd.CommandPath())
		}
		a.cmd, a.args = cmd, args[1:]
		return run(cmd, args[:1])
	}
	return cmd
}

func (a agentCall) run(ctx context.Context) error {
	name := a.args[0]
	a.args = a.args[1:]
	withArgs := map[string]func(context.Context, string) error{"read": a.read, "write": a.write, "password": a.password}
	if name == "exec" {
		return a.exec(ctx)
	}
	if f := withArgs[name]; f != nil {
		if len(a.args) != 1 || a.args[0] == "" {
			return command.UsageError(a.cmd, "%s takes exactly one argument", name)
		}
		return f(ctx, a.args[0])
	}
	if len(a.args) > 0 {
		return command.UsageError(a.cmd, "%s takes no arguments", name)
	}
	return a.query(ctx, name)
}

// query runs a command without arguments.
func (a agentCall) query(ctx context.Context, name string) error {
	short := map[string]string{
		"osinfo": "get-osinfo", "interfaces": "network-get-interfaces", "freeze": "fsfreeze-freeze",
		"thaw": "fsfreeze-thaw", "trim": "fstrim",
	}
	apiName, known := short[name]
	if !known {
		apiName = name
	}
	response, err := a.c.AgentCommand(ctx, a.node, a.id, apiName)
	if refused, ok := errors.AsType[*client.Error](err); ok && refused.Errors["command"] != "" {
		return command.UsageError(a.cmd, "unknown guest agent command %q", name)
	}
	if err != nil {
		return err
	}
	if apiName == "fstrim" {
		if err := a.checkTrim(response); err != nil {
			return err
		}
	}
	if a.out.Structured() {
		return a.out.Print(response, nil)
	}
	switch name {
	case "ping":
		a.env.Say("the guest agent of guest %d is responding", a.id)
	case "osinfo":
		return a.osInfo(response)
	case "interfaces":
		return a.interfaces(response)
	case "freeze", "thaw":
		a.env.Say("guest %d: %s file systems %s", a.id, output.OneLine(string(response)),
			map[string]string{"freeze": "frozen", "thaw": "thawed"}[name])
	case "trim":
		a.env.Say("guest %d: unused disk blocks trimmed", a.id)
	default:
		return a.printJSON(response)
	}
	return nil
}

// checkTrim warns of the disks and file systems that were not trimmed, and fails if no file system was trimmed.
func (a agentCall) checkTrim(response json.RawMessage) error {
	var result struct {
		Paths    []struct{ Path, Error string }
		Warnings []string
	}
	if err := json.Unmarshal(response, &result); err != nil {
		return fmt.Errorf("parse guest agent response: %w", err)
	}
	failed := 0
	for _, p := range result.Paths {
		if p.Error != "" {
			failed++
			result.Warnings = append(result.Warnings, p.Path+": "+p.Error)
		}
	}
	for _, warning := range result.Warnings {
		fmt.Fprintf(a.env.Stderr, "warning: %s\n", output.OneLine(warning))
	}
	if failed > 0 && failed == len(result.Paths) {
		return fmt.Errorf("guest %d could not trim any file system; check that `lsblk --discard` in the guest shows "+
			"support for discards", a.id)
	}
	return nil
}

func (a agentCall) printJSON(response json.RawMessage) error {
	var b bytes.Buffer
	if err := json.Indent(&b, response, "", "  "); err != nil {
		return fmt.Errorf("parse guest agent response: %w", err)
	}
	fmt.Fprintln(a.env.Stdout, b.String())
	return nil
}

func (a agentCall) osInfo(response json.RawMessage) error {
	var os struct {
		Name    string `json:"pretty-name"`
		Kernel  string `json:"kernel-release"`
		Machine string `json:"machine"`
	}
	if err := json.Unmarshal(response, &os); err != nil {
		return fmt.Errorf("parse guest agent response: %w", err)
	}
	output.Fields(a.env.Stdout, "System", output.OneLine(os.Name), "Kernel", output.OneLine(os.Kernel), "Machine",
		output.OneLine(os.Machine))
	return nil
}

func (a agentCall) interfaces(response json.RawMessage) error {
	var all []struct {
		Name      string `json:"name"`
		MAC       string `json:"hardware-address"`
		Addresses []struct {
			IP     string `json:"ip-address"`
			Prefix int    `json:"prefix"`
		} `json:"ip-addresses"`
	}
	if err := json.Unmarshal(response, &all); err != nil {
		return fmt.Errorf("parse guest agent response: %w", err)
	}
	rows := [][]string{{"INTERFACE", "MAC", "ADDRESSES"}}
	for _, i := range all {
		var ips []string
		for _, ip := range i.Addresses {
			ips = append(ips, fmt.Sprintf("%s/%d", ip.IP, ip.Prefix))
		}
		rows = append(rows, []string{i.Name, i.MAC, strings.Join(ips, " ")})
	}
	output.Table(a.env.Stdout, rows...)
	return nil
}

// exec runs a program in the guest and returns its exit status.
func (a agentCall) exec(ctx context.Context) error {
	if len(a.args) == 0 {
		return command.UsageError(a.cmd, "exec needs a command, such as exec -- /bin/ls -l")
	}
	var input []byte
	if a.stdin {
		var err error
		if input, err = io.ReadAll(io.LimitReader(a.env.Stdin, maxAgentInput+1)); err != nil {
			return fmt.Errorf("read standard input: %w", err)
		}
		if len(input) > maxAgentInput {
			return fmt.Errorf("standard input exceeds 64 KiB; write it to a file in the guest first with 'sauh vm "+
				"agent %d write FILE'", a.id)
		}
	}
	pid, err := a.c.AgentExec(ctx, a.node, a.id, a.args, input)
	if err != nil {
		return err
	}
	st, err := a.await(ctx, pid)
	if err != nil {
		return err
	}
	_, _ = a.env.Stdout.Write(st.Out)
	_, _ = a.env.Stderr.Write(st.Err)
	if st.OutTruncated || st.ErrTruncated {
		fmt.Fprintln(a.env.Stderr, "warning: the guest agent truncated the command's output")
	}
	switch {
	case st.Signal != 0:
		return command.ExitStatus(128 + st.Signal) // by shell convention
	case st.Code != 0:
		return command.ExitStatus(st.Code)
	}
	return nil
}

func (a agentCall) await(ctx context.Context, pid int) (api.ExecStatus, error) {
	for delay := command.PollMin; ; delay = min(2*delay, command.PollMax) {
		st, err := a.c.AgentExecStatus(ctx, a.node, a.id, pid)
		if ctx.Err() == nil && (err != nil || st.Exited) {
			return st, err
		}
		if !wait.Sleep(ctx, delay) {
			return st, fmt.Errorf("interrupted: the command is still running in guest %d as process %d", a.id, pid)
		}
	}
}

func (a agentCall) read(ctx context.Context, file string) error {
	for at := int64(0); ; {
		data, more, err := a.c.AgentReadFile(ctx, a.node, a.id, file, at)
		if err != nil {
			return err
		}
		if _, err := a.env.Stdout.Write(data); err != nil || !more {
			return err
		}
		at += int64(len(data))
	}
}

func (a agentCall) write(ctx context.Context, file string) error {
	piece := make([]byte, agentChunkSize)
	total := 0
	for first := true; ; first = false {
		n, err := io.ReadFull(a.env.Stdin, piece)
		last := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !last {
			return fmt.Errorf("read standard input: %w", err)
		}
		if n > 0 || first {
			err := a.c.AgentWriteFile(ctx, a.node, a.id, file, piece[:n], !first)
			if err != nil && !first {
				return fmt.Errorf("%w (%d bytes of %s were written)", err, total, file)
			} else if err != nil {
				return err
			}
		}
		if total += n; last {
			a.env.Say("%d bytes written to %s in guest %d", total, file, a.id)
			return nil
		}
	}
}

func (a agentCall) password(ctx context.Context, user string) error {
	secret, err := a.env.ReadSecret("new password for " + user)
	if err != nil {
		return err
	}
	if err := a.c.AgentSetPassword(ctx, a.node, a.id, user, secret); err != nil {
		return err
	}
	a.env.Say("guest %d: password of %s changed", a.id, user)
	return nil
}
