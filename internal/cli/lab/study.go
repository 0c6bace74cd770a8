package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

func studyCommand(env *command.Env) *cobra.Command {
	launch := &cobra.Command{
		Use: "launch", Hidden: true, Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return testbed.Launch(cmd.Context(), env.Stdin, env.Stdout)
		},
	}
	return command.Group("study", "Run experiments on quorum, migration, recovery and storage, and write a report",
		"  sudo sauh study run --quick --out out/study\n  sauh study report out/study --lang id",
		studyRun(env), studyReport(env), launch)
}

// findGuestBinary sets the default of --guest-binary, the init program of the probe guest (the minimal test VM).
func findGuestBinary(o *study.Options) (err error) {
	if o.GuestBinary == "" {
		o.GuestBinary, err = guestProgram()
	}
	return err
}

func studyRun(env *command.Env) *cobra.Command {
	o := study.Options{Version: env.Version}
	var list bool
	var cluster clusterFlags
	cmd := &cobra.Command{
		Use:   "run --out DIR",
		Short: "Run the experiments in a lab or on your cluster",
		Long: `Measure quorum under faults, live migration under load, HA recovery, the storage types,
containers, disk integrity and KSM, and write a report, slides and the raw data to DIR. By default
the experiments run in a three-node lab on this host, which requires root. With --cluster they run
on the cluster of 'sauh login'.

On two cores, --quick takes about 25 minutes; --list estimates the time. To resume an interrupted
run, repeat the command.

The exit status is 0 if no experiment failed, whatever the verdict on the criteria.`,
		Example: `  sudo sauh study run --quick --out out/study
  sudo sauh study run --only migration,storage-ceph --image debian.qcow2 --out out/debian
  sauh study run --cluster --address 192.168.1.200/24 --faults manual --lang id --out study`,
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if err := checkStudyFlags(cmd, o, cluster.enabled, list); err != nil {
			return err
		}
		if cluster.enabled {
			closeCluster, err := cluster.connect(cmd, env, &o)
			if err != nil {
				return err
			}
			defer closeCluster()
		} else if o.Storages == nil {
			o.Storages = []string{"zfs", "zfs-sync", "nfs", "ceph"}
		}
		if list {
			return listExperiments(out, o)
		}
		if _, _, err := study.List(o); err != nil { // report invalid options before a missing guest binary
			return err
		}
		if err := findGuestBinary(&o); err != nil {
			return err
		}
		o.Progress = env.Stderr
		// A closed terminal or output pipe must not skip the cleanup, which powers the nodes on again.
		ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGHUP)
		defer stop()
		brokenPipe := make(chan os.Signal, 1)
		signal.Notify(brokenPipe, syscall.SIGPIPE)
		defer signal.Stop(brokenPipe)
		outcome, err := study.Run(ctx, o)
		if err != nil {
			return err
		}
		// Write the report even if the run was interrupted.
		err = renderStudy(context.WithoutCancel(cmd.Context()), env, out, o.Out, outcome.Study)
		switch failed := outcome.Study.WithStatus(result.Failed); {
		case outcome.Err != nil:
			return errors.Join(fmt.Errorf("%w; the results so far are saved, and the same command resumes the study",
				outcome.Err), err)
		case len(failed) > 0:
			return errors.Join(fmt.Errorf("%s failed; see the report, and the nodes' logs in %s",
				output.Plural(len(failed), "experiment"), filepath.Join(o.Out, "logs")), err)
		}
		return err
	}
	f := cmd.Flags()
	f.StringVar(&o.Out, "out", "", "directory for the results; a study in it is resumed")
	f.BoolVar(&o.Quick, "quick", false, "use fewer repetitions and a shorter fault schedule")
	f.StringSliceVar(&o.Only, "only", nil,
		"run only these: quorum, migration, recovery, storage, container, integrity, ksm, or names from --list")
	f.BoolVar(&list, "list", false, "list the experiments instead of running them")
	f.IntVar(&o.Runs, "runs", 0, "repetitions of each experiment (default: depends on the experiment)")
	f.StringVar(&o.Language, "lang", "", "language of the report: en or id (default: en)")
	f.StringVar(&o.Image, "image", "", "Debian or Ubuntu cloud image for the guest (default: the built-in probe guest)")
	f.IntVar(&o.MemoryMiB, "memory", 0, "memory of the guest in MiB (default: 512, or 1024 with --image)")
	f.StringSliceVar(&o.Storages, "storage", nil,
		"storages to compare; append -sync to a ZFS storage for synchronous replication "+
			"(default: zfs,zfs-sync,nfs,ceph; with --cluster, all shared and ZFS storages)")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", "study", "lab name")
	cluster.add(cmd)
	return cmd
}

// maxRuns is far more than anyone waits for, and keeps the time estimate from overflowing.
const maxRuns = 100000

func checkStudyFlags(cmd *cobra.Command, o study.Options, cluster, list bool) error {
	changed := cmd.Flags().Changed
	switch {
	case o.Out == "" && !list:
		return command.UsageError(cmd, "specify a directory for the results with --out")
	case changed("runs") && (o.Runs < 1 || o.Runs > maxRuns):
		return command.UsageError(cmd, "--runs must be from 1 to %d, not %d", maxRuns, o.Runs)
	case changed("only") && len(o.Only) == 0, changed("storage") && len(o.Storages) == 0:
		return command.UsageError(cmd, "--only and --storage require at least one name")
	case cluster && changed("name"):
		return command.UsageError(cmd, "--name is the name of a lab: omit it with --cluster")
	}
	for _, name := range []string{"address", "gateway", "bridge", "vlan", "node", "faults", "fence-config", "yes"} {
		if changed(name) && !cluster {
			return command.UsageError(cmd, "--%s applies only to your own cluster: add --cluster", name)
		}
	}
	return report.CheckLanguage(o.Language)
}

func listExperiments(out *command.Printer, o study.Options) error {
	all, estimate, err := study.List(o)
	if err != nil {
		return err
	}
	return out.Print((&result.Study{Experiments: all}).Summary().Experiments, func(w io.Writer) {
		rows := [][]string{{"EXPERIMENT", "STORAGE", "RUNS", "SKIPPED BECAUSE"}}
		for _, e := range all {
			rows = append(rows, []string{e.Name, e.Storage, strconv.Itoa(e.Runs), e.Skipped})
		}
		output.Table(w, rows...)
		fmt.Fprintf(w, "\nEstimated time: %.0f min on two cores.\n", max(1, estimate.Minutes()))
	})
}

func studyReport(env *command.Env) *cobra.Command {
	var language string
	cmd := &cobra.Command{
		Use:   "report DIR",
		Short: "Render the report of a study again",
		Long: `Render the report, the slides, the charts and the CSV files from the results in DIR, replacing the
earlier ones. Use it to change the language, or after installing pandoc, librsvg2-bin or weasyprint.`,
		Example: "  sauh study report out/study --lang id",
		Args:    command.Args("DIR"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := report.CheckLanguage(language); err != nil {
			return err
		}
		if info, err := os.Stat(args[0]); err == nil && !info.IsDir() && filepath.Base(args[0]) == result.File {
			args[0] = filepath.Dir(args[0])
		}
		s, err := result.Load(args[0])
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return fmt.Errorf("%s has no %s: specify the --out directory of `sauh study run`", args[0], result.File)
		} else if err != nil {
			return err
		}
		s.Language = cmp.Or(language, s.Language)
		return renderStudy(cmd.Context(), env, out, args[0], s)
	}
	cmd.Flags().StringVar(&language, "lang", "", "language of the report: en or id (default: that of the run)")
	return cmd
}

// renderStudy writes the report and prints the verdict.
func renderStudy(ctx context.Context, env *command.Env, out *command.Printer, dir string, s *result.Study) error {
	written, err := report.Write(ctx, dir, s)
	for _, missing := range written.Missing {
		env.Warn("NOTE: " + missing)
	}
	return errors.Join(err, out.Print(s.Summary(), func(w io.Writer) {
		rows := [][]string{{"STORAGE", "QUORUM 100 %", "DOWNTIME < 1 S", "RECOVERY < 2 MIN", "NO DATA LOST", "VERDICT"}}
		for _, v := range s.Verdicts() {
			row := []string{v.Storage}
			for _, c := range v.Criteria {
				cell := string(c.Outcome)
				if c.Measured != nil {
					cell += ": " + journal.Value(c.Measured, c.Unit)
				}
				row = append(row, cell)
			}
			rows = append(rows, append(row, string(v.Outcome)))
		}
		fmt.Fprintln(w)
		output.Table(w, rows...)
		fmt.Fprintln(w)
		for _, remark := range append(report.LossRemarks(s), report.BaselineRemarks(s)...) {
			fmt.Fprintln(w, output.Escape(remark))
		}
		if restarts := s.RestartDowntime(); restarts.N > 0 {
			fmt.Fprintf(w,
				"The downtime criterion does not apply to containers, which migrate with a restart: up to %s.\n",
				journal.Value(&restarts.Max, "ms"))
		}
		for _, e := range s.Experiments {
			if reasons := append(e.Errors(), e.Skipped); e.Status() == result.Failed || e.Status() == result.Skipped {
				fmt.Fprintf(w, "%s %s: %s\n", output.Escape(e.Name), e.Status(), output.OneLine(reasons[0]))
			}
		}
		if n := len(s.WithStatus(result.Incomplete)); n > 0 {
			fmt.Fprintf(w, "%s not complete\n", output.Plural(n, "experiment"))
		}
		for _, file := range written.Files {
			fmt.Fprintln(w, "wrote", output.Escape(file))
		}
	}))
}
