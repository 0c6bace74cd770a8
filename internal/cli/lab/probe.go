package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/lab/probe"
)

// probeCommand is `sauh lab probe`. Each subcommand is a probe: a client that measures the probe guest (the minimal
// test VM) over the network. A probe writes JSON lines until it gets SIGTERM or SIGINT, and then a summary. The ledger
// is a chain of records that the guest appends to its disk, so that `verify` can detect lost writes.
func probeCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "probe", Short: "Run measurements against a probe guest"}
	cmd.AddCommand(probeEcho(), probeStream(), probeVideo(), probeDownload(), probeLedger(), probeVerify(),
		probeDirty(), probeDisk())
	return cmd
}

// prober is what all probes have in common.
type prober[S any] interface {
	Run(ctx context.Context) (S, error)
}

// runProbe opens out ("" is standard output), creates the probe and runs it until a signal arrives.
func runProbe[S any, P prober[S]](cmd *cobra.Command, out string, prepare func(io.Writer) P) (err error) {
	ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	w := cmd.OutOrStdout()
	if out != "" {
		f, err := os.Create(out)
		if err != nil {
			return fmt.Errorf("write probe output: %w", err)
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		w = f
	}
	_, err = prepare(w).Run(ctx)
	return err
}

// probeFlags adds the flags that all probes have.
func probeFlags(cmd *cobra.Command, target, out *string) *cobra.Command {
	cmd.Args = command.Args()
	cmd.Flags().StringVar(target, "target", "", "guest address, with an optional port")
	cmd.Flags().StringVar(out, "out", "", "output file for JSON lines (default: standard output)")
	_ = cmd.MarkFlagRequired("target") // the flag exists
	return cmd
}

func probeEcho() *cobra.Command {
	var c probe.EchoConfig
	var out string
	cmd := &cobra.Command{Use: "echo", Short: "Send UDP echo requests at a fixed interval"}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runProbe(cmd, out, func(w io.Writer) *probe.Echo { return probe.NewEcho(c, w) })
	}
	cmd.Flags().DurationVar(&c.Interval, "interval", 10*time.Millisecond, "interval between echo requests")
	cmd.Flags().DurationVar(&c.Timeout, "timeout", 3*time.Second, "timeout after which an echo request counts as lost")
	return probeFlags(cmd, &c.Target, &out)
}

func probeStream() *cobra.Command {
	var c probe.StreamConfig
	var out string
	cmd := &cobra.Command{Use: "stream", Short: "Read the constant-bit-rate stream over one connection"}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runProbe(cmd, out, func(w io.Writer) *probe.Stream { return probe.NewStream(c, w) })
	}
	cmd.Flags().IntVar(&c.Rate, "rate", 256<<10, "rate in bytes per second")
	return probeFlags(cmd, &c.Target, &out)
}

func probeVideo() *cobra.Command {
	var target, out string
	cmd := &cobra.Command{Use: "video", Short: "Stream an H.264 video from a guest and decode it with ffmpeg"}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runProbe(cmd, out, func(w io.Writer) *probe.Video { return probe.NewVideo(target, w) })
	}
	return probeFlags(cmd, &target, &out)
}

func probeDownload() *cobra.Command {
	var c probe.DownloadConfig
	var out string
	cmd := &cobra.Command{Use: "download", Short: "Download a large file over one connection and verify its hash"}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runProbe(cmd, out, func(w io.Writer) *probe.Download { return probe.NewDownload(c, w) })
	}
	cmd.Flags().IntVar(&c.File.MiB, "mib", 64, "size of the file in MiB")
	cmd.Flags().Uint64Var(&c.File.Seed, "seed", 1, "seed for the file content")
	cmd.Flags().IntVar(&c.Rate, "rate", 0, "rate in bytes per second, at least 65536 (default: no limit)")
	return probeFlags(cmd, &c.Target, &out)
}

func probeLedger() *cobra.Command {
	var c probe.LedgerConfig
	var out string
	cmd := &cobra.Command{Use: "ledger", Short: "Append ledger records and log which ones were acknowledged"}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runProbe(cmd, out, func(w io.Writer) *probe.Ledger { return probe.NewLedger(c, w) })
	}
	cmd.Flags().DurationVar(&c.Interval, "interval", 10*time.Millisecond, "interval between records")
	cmd.Flags().DurationVar(&c.Timeout, "timeout", 3*time.Second, "timeout for connecting and for each response")
	return probeFlags(cmd, &c.Target, &out)
}

func probeVerify() *cobra.Command {
	var target, out string
	cmd := &cobra.Command{
		Use:   "verify --target ADDRESS HISTORY...",
		Short: "Verify a ledger against the histories of ledger probes",
	}
	probeFlags(cmd, &target, &out)
	cmd.Args = cobra.MinimumNArgs(1)
	cmd.RunE = func(cmd *cobra.Command, files []string) error {
		var h probe.History
		for _, name := range files {
			if err := readHistory(&h, name); err != nil {
				return err
			}
		}
		v, err := probe.Verify(cmd.Context(), target, h)
		if err != nil {
			return fmt.Errorf("verify the ledger of %s: %w", target, err)
		}
		text, err := json.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode verdict: %w", err)
		}
		if out == "" {
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s\n", text)
		} else {
			err = os.WriteFile(out, append(text, '\n'), 0o644)
		}
		if err == nil && !v.OK() {
			err = fmt.Errorf("ledger of %s: %d of %d acknowledged records lost, %d wrong, %d written twice, "+
				"%d breaks in the chain",
				target, v.Lost, v.Acknowledged, v.Wrong, v.Duplicated, len(v.Chain.Problems))
		}
		return err
	}
	return cmd
}

func readHistory(h *probe.History, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("read history: %w", err)
	}
	defer f.Close()
	if err := h.ReadHistory(f); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func probeDirty() *cobra.Command {
	var target string
	var rate, size int
	var random bool
	cmd := &cobra.Command{
		Use: "dirty", Short: "Dirty a guest's memory continuously", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return probe.Dirty(cmd.Context(), target, rate, size, random)
		},
	}
	f := cmd.Flags()
	f.StringVar(&target, "target", "", "guest address, with an optional port")
	f.IntVar(&rate, "rate", 0, "dirty rate in MiB/s; 0 stops the load")
	f.IntVar(&size, "mib", 64, "amount of memory to dirty in MiB")
	f.BoolVar(&random, "random", false, "fill that memory with incompressible data")
	_ = cmd.MarkFlagRequired("target") // the flag exists
	return cmd
}

func probeDisk() *cobra.Command {
	var target string
	cmd := &cobra.Command{
		Use: "disk", Short: "Run a disk benchmark in a guest (overwrites its ledger)", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := probe.Disk(cmd.Context(), target)
			if err != nil {
				return err
			}
			return json.NewEncoder(cmd.OutOrStdout()).Encode(s)
		},
	}
	cmd.Flags().StringVar(&target, "target", "", "guest address, with an optional port")
	_ = cmd.MarkFlagRequired("target") // the flag exists
	return cmd
}
