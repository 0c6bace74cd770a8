package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

func filesCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "files BACKUP [PATH]", Short: "List or download single files of a backup",
		Long: "The root of a backup in a repository lists the guest's file systems. The root of a container's " +
			"archive is\n" +
			"that of the container. The first command for a backup can take minutes. Symbolic links are not " +
			"followed.\n\n" +
			"With --save, a directory becomes a zip archive. Add --tar to keep owners, hard links, " +
			"devices and extended\n" +
			"attributes. An existing file is never replaced.",
		Example: "  sauh backup files " + exampleBackup + "\n" +
			"  sauh backup files " + exampleBackup + " /scsi0-part1/etc/hosts --save hosts\n" +
			"  sauh backup files " + exampleBackup + " /scsi0-part1/etc --save etc.tar.zst --tar",
		Args: command.OptionalArgs(1, "BACKUP", "PATH"),
	}
	node, out := backupNodeFlag(cmd), env.OutputFlag(cmd)
	save := cmd.Flags().String("save", "", "download PATH to this new file, or to standard output with -")
	asTar := cmd.Flags().Bool("tar", false, "with --save, download a .tar.zst archive")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		_, tty := output.Terminal(env.Stdout)
		switch {
		case *save == "" && (*asTar || cmd.Flags().Changed("save")):
			return command.UsageError(cmd, "specify the file to create with --save")
		case *save != "" && (len(args) < 2 || out.Structured()):
			return command.UsageError(cmd, "--save requires a PATH, and cannot be combined with --output")
		case *save == "-" && tty:
			return command.UsageError(cmd,
				"the file could control the terminal; redirect standard output, or specify a file")
		}
		b, err := c.FindBackup(ctx, *node, args[0])
		if err != nil {
			return err
		}
		name := path.Join("/", strings.Join(args[1:], ""))
		activity := output.NewActivity(env.Stderr, "download")
		defer activity.Clear()
		activity.Progress(model.Progress{Phase: "opening the backup"})
		if *save != "" {
			return download{env: env, activity: activity, node: b.Node, open: func() (client.Download, error) {
				from, err := c.DownloadFromBackup(ctx, b, name, *asTar)
				zipped := strings.HasSuffix(from.Name, ".zip") && from.Name != path.Base(name)
				if err == nil && zipped && strings.Contains(filepath.Base(*save), ".tar") {
					_ = from.Close()
					return from, command.UsageError(cmd, "%s would be a zip archive; add --tar", *save)
				}
				return from, err
			}}.saveAs(*save)
		}
		rows, err := c.BackupFiles(ctx, b, name)
		if activity.Clear(); err != nil {
			return err
		}
		return out.Print(rows, func(w io.Writer) { printFiles(env, w, rows) })
	})
	return cmd
}

func printFiles(env *command.Env, w io.Writer, rows []api.BackupFile) {
	types := map[string]string{
		"f": "file", "d": "directory", "v": "unknown", "l": "symlink", "b": "block device", "c": "character device",
		"p": "pipe", "s": "socket",
	}
	table := [][]string{{"TYPE", "SIZE", "MODIFIED", "PATH"}}
	for _, row := range rows {
		size := ""
		if row.Size != nil {
			size = units.FormatBytes(*row.Size)
		}
		table = append(table, []string{
			cmp.Or(row.FileSystem, types[string(row.Type)]), size, env.FormatTime(row.Modified), literalPath(row.Path),
		})
	}
	output.Table(w, table...)
}

// literalPath writes a path that has unprintable bytes in the notation $'...', which Bash reads back.
func literalPath(name []byte) string {
	quoted := strconv.Quote(string(name))
	inner := quoted[1 : len(quoted)-1]
	if strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(inner) == string(name) {
		return string(name)
	}
	return "$'" + strings.ReplaceAll(inner, "'", `\'`) + "'"
}

type download struct {
	env      *command.Env
	activity *output.Activity
	node     string
	open     func() (client.Download, error)
}

// saveAs writes to a temporary file, and renames it to file only when the download is complete.
func (d download) saveAs(file string) error {
	if file == "-" {
		_, err := d.copyTo(d.env.Stdout)
		return err
	}
	exists := fmt.Errorf("%s exists; specify another file, or delete it first", file)
	if _, err := os.Lstat(file); err == nil {
		return exists
	}
	partial, err := os.CreateTemp(filepath.Dir(file), ".sauh-download-")
	if err != nil {
		return fmt.Errorf("create %s: %w", file, errors.Unwrap(err))
	}
	defer func() { _ = os.Remove(partial.Name()) }() // after a success, it has been renamed
	summary, err := d.copyTo(partial)
	if err == nil {
		err = partial.Sync()
	}
	if err = cmp.Or(err, partial.Close()); err != nil {
		return err
	}
	// Not all file systems can rename without replacing, so the name is reserved first.
	reserved, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return exists
	} else if err != nil {
		return err
	}
	if err := cmp.Or(reserved.Close(), os.Rename(partial.Name(), file)); err != nil {
		return errors.Join(err, os.Remove(file))
	}
	d.activity.Clear()
	d.env.Say("%s saved as %s", summary, file)
	return nil
}

// copyTo returns the name and the size of what it has received.
func (d download) copyTo(w io.Writer) (summary string, err error) {
	from, err := d.open()
	if err != nil {
		return "", err
	}
	defer from.Close()
	progress := model.Progress{Phase: model.PhaseDownload, TotalBytes: max(0, from.Size)}
	began := d.env.Now()
	for buffer, shown := make([]byte, 256<<10), began; ; {
		n, readErr := from.Read(buffer)
		if _, err := w.Write(buffer[:n]); err != nil {
			return "", err
		}
		progress.TransferredBytes += int64(n)
		done := units.FormatBytes(progress.TransferredBytes)
		switch now := d.env.Now(); {
		case errors.Is(readErr, io.EOF):
			return fmt.Sprintf("%s (%s)", output.OneLine(from.Name), done), nil
		case errors.Is(readErr, context.Canceled):
			return "", readErr
		case readErr != nil:
			return "",
				fmt.Errorf(
					"the download failed after %s (%w); retry, or look for the cause in the agent's log on node %s",
					done, readErr, d.node,
				)
		case now.Sub(shown) >= 200*time.Millisecond:
			progress.BytesPerSec = int64(float64(progress.TransferredBytes) / now.Sub(began).Seconds())
			progress.SecondsLeft = max(0, progress.TotalBytes-progress.TransferredBytes) / max(1, progress.BytesPerSec)
			d.activity.Progress(progress)
			shown = now
		}
	}
}
