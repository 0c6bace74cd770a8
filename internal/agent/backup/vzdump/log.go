package vzdump

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/vzdump"
)

// A run's log has two kinds of lines, and scripts depend on both. Sauh's own start with the time, as in every task.
// Those that programs read from Proxmox VE's log start with "INFO: " or "ERROR: ". Do not reword either kind.

// guestLog is the log of one guest's backup, in the format of Proxmox VE's log files. It is safe for concurrent use.
type guestLog struct {
	mu   sync.Mutex
	text strings.Builder // guarded by mu
}

func (j *guestLog) add(line string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	fmt.Fprintf(&j.text, "%s %s\n", time.Now().Format(time.DateTime), notify.OneLine(line))
}

// take returns the lines since the last call.
func (j *guestLog) take() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	defer j.text.Reset()
	return j.text.String()
}

// logf adds one of Sauh's own lines.
func (r *run) logf(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	r.task.Logf("%s", line)
	if !strings.HasPrefix(line, "WARN: ") && !strings.HasPrefix(line, "ERROR: ") {
		line = "INFO: " + line
	}
	r.guestLog.add(line)
}

// verbatim adds one of Proxmox VE's lines.
func (r *run) verbatim(format string, args ...any) {
	line := notify.OneLine(fmt.Sprintf(format, args...))
	r.task.LogVerbatim(line)
	r.guestLog.add(line)
}

func (r *run) info(format string, args ...any) { r.verbatim("INFO: "+format, args...) }

func (r *run) logJobStart() {
	r.info("starting new backup job: %s", cmp.Or(r.opts.Command, "vzdump"))
	if len(r.opts.Elsewhere) > 0 {
		r.info("skip external VMs: %s", strings.ReplaceAll(strings.Trim(fmt.Sprint(r.opts.Elsewhere), "[]"), " ", ", "))
	}
	defaults := r.NodeDefaults()
	for _, w := range slices.Concat(r.opts.Warnings, defaults.Skipped, defaults.Warnings) {
		r.logf("NOTE: %s", w)
	}
}

// logJobEnd logs the last line. err is the error that aborted the run, and failures summarizes the failed backups.
func (r *run) logJobEnd(err, failures error) {
	switch {
	case err != nil:
		r.verbatim("ERROR: Backup job failed - %v", err)
	case failures != nil:
		r.info("Backup job finished with errors")
	default:
		r.info("Backup job finished successfully")
	}
}

func (b *guestBackup) logStart() {
	b.guestLog.take()
	if b.kind != "" {
		b.info("Starting Backup of VM %s (%s)", b.id, b.kind.Type())
		b.info("Backup started at %s", time.Now().Format(time.DateTime))
	}
}

func (b *guestBackup) logSettings() {
	status, noun := "stopped", "VM"
	if b.running {
		status = "running"
	}
	if b.kind == model.CT {
		noun = "CT"
	}
	b.info("status = %s", status)
	if b.name != "" {
		b.info("%s Name: %s", noun, b.name)
	}
	b.info("backup mode: %s", b.mode())
}

func (b *guestBackup) logTarget() {
	switch {
	case b.location.Stream != nil:
		b.info("sending archive to stdout")
	case b.location.Dump != "":
		b.info("creating vzdump archive '%s'", b.target)
	}
}

func (b *guestBackup) logEnd(out vzdump.Outcome) {
	now := time.Now().Format(time.DateTime)
	if out.Error != "" {
		b.verbatim("ERROR: Backup of VM %s failed - %s", b.id, out.Error)
		b.info("Failed at %s", now)
		return
	}
	b.info("Finished Backup of VM %s (%s)", b.id, vzdump.LogDuration(out.Duration))
	b.info("Backup finished at %s", now)
}

// saveLog completes the log file beside the archive, and runs the hook script's log-end phase. Without an archive, the
// script gets a temporary file.
func (b *guestBackup) saveLog(ctx context.Context) {
	text := b.guestLog.take()
	if b.location.Dump != "" && b.storedName != "" {
		timeoutCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		err := b.Engine.Annotate(timeoutCtx, b.location, b.storedName, backup.Annotation{Log: &text})
		if err == nil {
			b.hookOrWarn(ctx, "log-end")
			return
		}
		b.logf("NOTE: the log file beside the archive is incomplete: %v", err)
	}
	if b.opts.Script == "" || b.kind == "" {
		return
	}
	dir, err := os.MkdirTemp("", "vzdump")
	if err == nil {
		defer func() { _ = os.RemoveAll(dir) }()
		name := fmt.Sprintf("vzdump-%s-%s-%s.log", b.kind.Type(), b.id, time.Now().Format("2006_01_02-15_04_05"))
		b.logFile = filepath.Join(dir, filepath.Base(cmp.Or(b.logFile, name)))
		err = os.WriteFile(b.logFile, []byte(text), 0o600)
	}
	if err != nil {
		b.logf("WARN: the hook script gets no log file: %v", err)
		b.logFile = ""
	}
	b.hookOrWarn(ctx, "log-end")
}
