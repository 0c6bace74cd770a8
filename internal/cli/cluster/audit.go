package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

func auditCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "audit", Short: "Show who changed the configuration, and when", Args: command.Args(),
		Long: "Show the cluster's audit trail, newest first: each change of the configuration with its old and new\n" +
			"value, and each other request that changes something. Values that may be secret are hidden.\n\n" +
			"A time is an age such as 30m, 12h or 7d, a date such as 2027-01-31, or '2027-01-31 14:30'.",
		Example: "  sauh audit --guest 100\n  sauh audit --user joe@pve --since 7d\n" +
			"  sauh audit --limit 0 --output json",
	}
	var q audit.Query
	guest := cmd.Flags().String("guest", "", "show only entries about the guest with this ID")
	cmd.Flags().StringVar(&q.User, "user", "", "show only entries of this user and its tokens, or of this token")
	since := cmd.Flags().String("since", "", "show only entries from this time on")
	until := cmd.Flags().String("until", "", "show only entries up to this time; a date includes that day")
	cmd.Flags().IntVar(&q.Limit, "limit", 50, "maximum number of entries; 0 shows all")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) (err error) {
		if *guest != "" {
			if q.VMID, err = model.ParseVMID(*guest); err != nil {
				return command.UsageError(cmd, "--guest must be a guest's ID, such as 100, not %q", *guest)
			}
		}
		if q.Since, _, err = parseMoment(*since, env.Now()); err != nil {
			return command.UsageError(cmd, "--since %v", err)
		}
		if _, q.Until, err = parseMoment(*until, env.Now()); err != nil {
			return command.UsageError(cmd, "--until %v", err)
		}
		if q.Until != 0 && q.Until < q.Since {
			return command.UsageError(cmd, "--until is before --since; swap them")
		}
		if q.Limit < 0 {
			return command.UsageError(cmd, "--limit must be 0 (all) or more, not %d", q.Limit)
		}
		entries, err := c.Audit(ctx, q)
		if err != nil {
			return err
		}
		return out.Print(entries, func(w io.Writer) {
			for _, e := range entries {
				printEntry(w, env.FormatTime(e.Time), e)
			}
			if len(entries) == 0 {
				fmt.Fprintln(w, "no entries")
			} else if len(entries) == q.Limit {
				fmt.Fprintf(env.Stderr, "there may be older entries; raise --limit, or use --until\n")
			}
		})
	})
	return cmd
}

// parseMoment returns the first and last second of an age, a date or a time in the zone of now, or zeros for "".
func parseMoment(text string, now time.Time) (first, last int64, err error) {
	if text == "" {
		return 0, 0, nil
	}
	span := func(from, next time.Time) (int64, int64, error) {
		return max(from.Unix(), 1), max(next.Unix()-1, 1), nil
	}
	if days, err := strconv.ParseUint(strings.TrimSuffix(text, "d"), 10, 16); err == nil &&
		strings.HasSuffix(text, "d") {
		at := now.AddDate(0, 0, -int(days))
		return span(at, at.Add(time.Second))
	}
	if age, err := time.ParseDuration(text); err == nil && age >= 0 {
		return span(now.Add(-age), now.Add(time.Second-age))
	}
	if day, err := time.ParseInLocation(time.DateOnly, text, now.Location()); err == nil {
		return span(day, day.AddDate(0, 0, 1))
	}
	for layout, unit := range map[string]time.Duration{
		"2006-01-02T15:04": time.Minute, "2006-01-02T15:04:05": time.Second, time.RFC3339: time.Second,
	} {
		if at, err := time.ParseInLocation(layout, strings.Replace(text, " ", "T", 1), now.Location()); err == nil {
			return span(at, at.Add(unit))
		}
	}
	return 0, 0, fmt.Errorf("must be an age such as 12h or 7d, a date such as 2027-01-31, "+
		"or '2027-01-31 14:30', not %q",
		text)
}

// printEntry prints a line that says who acted, and an indented one for each change.
func printEntry(w io.Writer, at string, e audit.Entry) {
	line := func(indent int, words ...string) {
		words = slices.DeleteFunc(words, func(word string) bool { return word == "" })
		fmt.Fprintf(w, "%*s%s\n", indent, "", output.OneLine(strings.Join(words, " ")))
	}
	who := cmp.Or(e.User, "(automatic)")
	if e.From != "" {
		who += " from " + e.From
	}
	result := ""
	if e.Result != "" && e.Result != audit.OK {
		result = "(" + e.Result + ")"
	}
	line(0, at, who, "on", e.Node, cmp.Or(e.Request, e.Task), result)
	for _, name := range slices.Sorted(maps.Keys(e.Params)) {
		line(4, name+":", e.Params[name])
	}
	for _, s := range e.Subjects {
		line(2, s.Action, s.File, s.Section)
		for _, c := range s.Changes {
			line(4, c.Key+":", cmp.Or(c.Old, "(none)"), "->", cmp.Or(c.New, "(none)"))
		}
	}
	if e.Omitted > 0 {
		line(2, "and", output.Plural(e.Omitted, "further change"))
	}
}

func supportBundleCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "support-bundle [FILE]", Short: "Collect the status, configuration and logs of all nodes for support",
		Long: "The archive has versions, the doctor's findings, the configuration, the audit trail and recent logs.\n" +
			"Secrets are removed; names and addresses are not. Nothing is sent anywhere.\n" +
			"Without FILE, or if it is a directory, the archive gets a name with the time. Use - for standard output.",
		Example: "  sauh support-bundle\n  ssh n1 sauh support-bundle - > bundle.tar.gz",
		Args:    command.OptionalArgs(0, "FILE"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		file := cmp.Or(strings.Join(args, ""), ".")
		if _, tty := output.Terminal(env.Stdout); file == "-" && (tty || out.Structured()) {
			return command.UsageError(cmd, "a bundle is not text; redirect standard output without --output, "+
				"or specify a file")
		}
		info, err := os.Stat(file)
		isDir := err == nil && info.IsDir()
		if err == nil && !isDir && file != "-" {
			return fmt.Errorf("%s exists; delete it, or specify another file", file)
		}
		if _, err := os.Stat(filepath.Dir(file)); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("directory %s does not exist; create it, or specify another file", filepath.Dir(file))
		}
		b, err := c.SupportBundle(ctx)
		if err != nil {
			return err
		}
		for _, part := range b.Missing {
			env.Warn("WARN: the bundle lacks " + part)
		}
		if file == "-" {
			_, err := env.Stdout.Write(b.Data)
			return err
		}
		if isDir {
			file = filepath.Join(file, filepath.Base(b.Filename))
		}
		if err := sys.WriteFile(file, b.Data); err != nil {
			return err
		}
		return out.Print(map[string]any{"file": file, "missing": b.Missing}, func(io.Writer) {
			env.Say("support bundle saved to %s; it has names and addresses, so read it before you share it", file)
		})
	})
	return cmd
}
