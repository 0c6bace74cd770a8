package vm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// standardStream is the file name for standard input or output.
const standardStream = "-"

// permsFlag adds --perms. The returned function returns the mode, which is 0 without the flag.
func permsFlag(cmd *cobra.Command, defaultHelp string) func() (fs.FileMode, error) {
	text := cmd.Flags().String("perms", "", "permissions in octal, such as 0600 (default: "+defaultHelp+")")
	return func() (fs.FileMode, error) {
		if *text == "" {
			return 0, nil
		}
		mode, err := strconv.ParseUint(*text, 8, 12)
		if hex, ok := strings.CutPrefix(*text, "0x"); ok {
			mode, err = strconv.ParseUint(hex, 16, 12)
		}
		if err != nil || mode == 0 {
			return 0, command.UsageError(cmd, "--perms must be an octal number from 0001 to 7777, not %q", *text)
		}
		return fs.FileMode(mode), nil
	}
}

// inContainer makes a path absolute. A relative one starts at the container's root directory.
func inContainer(name string) string { return "/" + strings.TrimPrefix(name, "/") }

// owner is a user and a group of this host; -1 leaves one unchanged.
type owner struct{ uid, gid int }

// lookUpOwner takes names or numbers, which may be empty.
func lookUpOwner(userName, groupName string) (owner, error) {
	if u, err := user.Lookup(userName); err == nil {
		userName = u.Uid
	}
	if g, err := user.LookupGroup(groupName); err == nil {
		groupName = g.Gid
	}
	o := owner{-1, -1}
	for _, id := range []struct {
		flag, text string
		number     *int
	}{{"user", userName, &o.uid}, {"group", groupName, &o.gid}} {
		if n, err := strconv.ParseUint(id.text, 10, 31); err == nil {
			*id.number = int(n)
		} else if id.text != "" {
			return o, fmt.Errorf("--%s: this host has no %[1]s %q; use an existing name or a number", id.flag, id.text)
		}
	}
	return o, nil
}

func ctPush(env guestEnv) *cobra.Command {
	var file api.ContainerFile
	cmd := &cobra.Command{
		Use: "push VMID FILE PATH", Short: "Copy a file into a running container",
		Long: "FILE is on this host; - is standard input. If PATH ends with a slash, the file keeps its name.",
		Example: "  sauh ct push 200 nginx.conf /etc/nginx/\n" +
			"  sauh ct push 200 app.key /etc/app/key --user www-data --perms 0600",
		Args: command.Args("VMID", "FILE", "PATH"),
	}
	cmd.Flags().StringVar(&file.User, "user", "", "owner in the container, as a name or number (default root)")
	cmd.Flags().StringVar(&file.Group, "group", "", "group in the container, as a name or number (default root)")
	perms := permsFlag(cmd, "those of an existing file, or 0644")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if file.Mode, err = perms(); err != nil {
			return err
		}
		if file.Path = inContainer(args[2]); strings.HasSuffix(file.Path, "/") && args[1] != standardStream {
			file.Path += filepath.Base(args[1])
		}
		sent := false
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			if sent { // a retry on the new node would miss the input that was already read
				return fmt.Errorf("container %d has moved to node %s; copy the file again", id, node)
			}
			sent = true
			content, err := openToPush(env, args[1])
			if err != nil {
				return err
			}
			defer content.Close()
			return c.Push(ctx, node, id, file, content)
		})(cmd, args[:1])
	}
	return cmd
}

func openToPush(env guestEnv, name string) (io.ReadCloser, error) {
	if name == standardStream {
		return io.NopCloser(env.Stdin), nil
	}
	if info, err := os.Stat(name); err == nil && info.IsDir() {
		return nil, fmt.Errorf("%s is a directory; copy it with 'tar -c %s | sauh ct exec VMID tar -x -C PATH'",
			name, output.ShellQuote(name))
	}
	return os.Open(name)
}

func ctPull(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "pull VMID PATH FILE", Short: "Copy a file out of a running container",
		Long: "FILE is on this host; - is standard output. If it is a directory, the file keeps its name. An\n" +
			"existing file is replaced once the copy is complete.",
		Example: "  sauh ct pull 200 /var/log/syslog .\n  sauh ct pull 200 /etc/os-release -",
		Args:    command.Args("VMID", "PATH", "FILE"),
	}
	perms := permsFlag(cmd, "those of an existing file, or 0600")
	userName := cmd.Flags().String("user", "", "owner on this host, as a name or number")
	groupName := cmd.Flags().String("group", "", "group on this host, as a name or number")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		mode, err := perms()
		if err != nil {
			return err
		}
		to, err := lookUpOwner(*userName, *groupName)
		if err != nil {
			return err
		}
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			content, err := c.Pull(ctx, node, id, inContainer(args[1]))
			if err != nil {
				return err
			}
			defer content.Close()
			name := args[2]
			if name == standardStream {
				_, err = io.Copy(env.Stdout, content)
				return err
			}
			if info, err := os.Stat(name); err == nil && info.IsDir() || strings.HasSuffix(name, "/") {
				name = filepath.Join(name, path.Base(args[1]))
			}
			if err := save(name, content, mode, to); err != nil {
				return fmt.Errorf("save %s: %w", name, err)
			}
			return nil
		})(cmd, args[:1])
	}
	return cmd
}

// save writes a file. It replaces a regular file only once all of the content has arrived. A mode of 0 keeps the file's
// permissions, and makes a new file private: the original may be secret.
func save(name string, content io.Reader, mode fs.FileMode, to owner) error {
	if target, err := filepath.EvalSymlinks(name); err == nil {
		name = target
	}
	old, err := os.Stat(name)
	if err == nil && !old.Mode().IsRegular() { // such as /dev/stdout
		return write(name, 0, content)
	}
	if mode == 0 && err == nil {
		mode = old.Mode().Perm()
	}
	part := filepath.Join(filepath.Dir(name), ".sauh-"+rand.Text())
	defer func() { _ = os.Remove(part) }()
	if err := write(part, os.O_CREATE|os.O_EXCL, content); err != nil {
		if failed := new(fs.PathError); errors.As(err, &failed) {
			return failed.Err // without the temporary name, which would confuse the user
		}
		return err
	}
	if err := syscall.Chown(part, to.uid, to.gid); err != nil { // first, because it clears the setuid bit
		return fmt.Errorf("set the owner: %w", err)
	}
	if mode != 0 {
		if err := syscall.Chmod(part, uint32(mode)); err != nil {
			return err
		}
	}
	return os.Rename(part, name)
}

func write(name string, flags int, content io.Reader) error {
	f, err := os.OpenFile(name, os.O_WRONLY|flags, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}
