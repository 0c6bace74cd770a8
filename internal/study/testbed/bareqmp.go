package testbed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// MigrateBaselineVM migrates the baseline VM, a copy of the guest that runs without Sauh, with bare QMP commands; the
// target QEMU resumes the guest by itself. It uses the same bandwidth, downtime limit, encryption and compression as
// Sauh. If prioritized is set, it also raises the target's CPU priority during the switchover, as Sauh does. If the
// guest dirties memory too fast for the limit, QEMU's auto-converge throttles it. The total time lasts from the start
// of the target's QEMU until the source's has exited.
func (b *Testbed) MigrateBaselineVM(ctx context.Context, insecure, prioritized bool) (journal.MigrationResult, error) {
	t := b.baseline
	m := journal.MigrationResult{From: t.node, To: t.home, Begin: b.Now()}
	if m.From == t.home {
		m.To = t.away
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	err := b.migrateBare(timeoutCtx, &m, insecure, prioritized)
	return b.measure(ctx, t.Guest, m, err)
}

func (b *Testbed) migrateBare(ctx context.Context, m *journal.MigrationResult, insecure, prioritized bool) error {
	t := b.baseline
	spec := t.qemu
	spec.Incoming = true
	pid, ready, err := b.lab.launch(ctx, m.To, spec)
	if err != nil {
		return fmt.Errorf("start the target: %w", err)
	}
	m.Begin = ready
	source, err := b.lab.openMonitor(ctx, t, m.From, "client", insecure)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	target, err := b.lab.openMonitor(ctx, t, m.To, "server", insecure)
	if err != nil {
		return err
	}
	defer func() { _ = target.Close() }()
	host := b.members[slices.Index(b.Nodes(), m.To)].Cluster
	port, err := listen(ctx, target, host)
	if err != nil {
		return fmt.Errorf("listen on the target: %w", err)
	}
	fromSource, fromTarget := source.Subscribe(ctx), target.Subscribe(ctx)
	if err := source.Execute(ctx, "migrate", channel(host, port), nil); err != nil {
		return err
	}
	if err := awaitEvent(fromSource, "STOP"); err != nil {
		return err
	}
	if prioritized {
		if err := sys.SetSessionNice(pid, qemu.HighPriorityNice); err != nil {
			return err
		}
	}
	if err := awaitEvent(fromTarget, "RESUME"); err != nil {
		return err
	}
	if prioritized {
		b.wg.Go(func() {
			wait.Sleep(b.backgroundCtx, migration.CatchUp)
			_ = sys.SetSessionNice(pid, 0) // it may have exited
		})
	}
	if err := awaitEvent(fromSource, "completed"); err != nil {
		return err
	}
	var info migrateInfo
	if err := source.Execute(ctx, "query-migrate", nil, &info); err != nil {
		return err
	}
	err = awaitExit(ctx, t.pid, func() error { return source.Execute(ctx, "quit", nil, nil) })
	m.End, m.Downtime = b.Now(), time.Duration(info.Downtime)*time.Millisecond
	t.node, t.pid = m.To, pid
	return err
}

// awaitEvent waits for the QMP event of that name, or for a migration to reach that status.
func awaitEvent(events <-chan qmp.Event, want string) error {
	for ev := range events {
		var info migrateInfo
		if ev.Name == "MIGRATION" {
			_ = json.Unmarshal(ev.Data, &info) // an event without a status is ignored
		}
		switch {
		case ev.Name == want || info.Status == want:
			return nil
		case info.Status == "failed" || info.Status == "cancelled":
			return errors.New("QEMU reports that the migration " + info.Status)
		}
	}
	return errors.New("QEMU exited, or the migration did not converge in time")
}

// openMonitor connects to the baseline VM's QEMU on a node, and configures it as one endpoint of the memory stream.
func (l *Lab) openMonitor(
	ctx context.Context, t *baselineVM, node, endpoint string, insecure bool,
) (c *qmp.Conn, err error) {
	if c, err = qmp.Dial(ctx, l.path(node, t.qemu.QMPSocket())); err != nil {
		return nil, fmt.Errorf("connect to %s on %s: %w", t.Name(), node, err)
	}
	limits := migrate.Defaults()
	stream := limits.Stream.ForQEMU(qemubug.Version(c.Version()))
	multifd := !insecure && stream.Channels > 0
	params := map[string]any{
		"max-bandwidth": limits.Bandwidth, "downtime-limit": limits.Downtime.Milliseconds(), "tls-creds": "",
	}
	params["throttle-trigger-threshold"] = throttlePercent
	if !insecure {
		err = l.addKey(ctx, c, node, endpoint)
		params["tls-creds"] = keyName
	}
	if multifd {
		params["multifd-channels"], params["multifd-compression"] = stream.Channels, stream.Compression
	}
	capabilities := []map[string]any{
		{"capability": "events", "state": true},
		{"capability": "multifd", "state": multifd},
		{"capability": "auto-converge", "state": true},
	}
	err = cmp.Or(err, c.Execute(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities}, nil),
		c.Execute(ctx, "migrate-set-parameters", params, nil))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("configure the migration on %s: %w", node, err), c.Close())
	}
	return c, nil
}

// throttlePercent is the dirty rate, as a percentage of the throughput, above which QEMU throttles the guest. Sauh uses
// the same threshold.
const throttlePercent = 90

const keyName = "bare"

// addKey gives QEMU a pre-shared key. It need not be secret: the stream does not leave the lab.
func (l *Lab) addKey(ctx context.Context, c *qmp.Conn, node, endpoint string) error {
	const keys = baselineDir + "/keys"
	dir := l.path(node, keys)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for file, text := range map[string]string{
		"keys.psk": keyName + ":" + strings.Repeat("5a", 32) + "\n", "dh-params.pem": qemumigrate.DHParams,
	} {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
			return err
		}
	}
	_ = c.Execute(ctx, "object-del", map[string]any{"id": keyName}, nil) // left by the previous migration, if any
	object := map[string]any{
		"qom-type": "tls-creds-psk", "id": keyName, "dir": keys, "endpoint": endpoint, "priority": qemumigrate.Ciphers,
	}
	if endpoint == "client" {
		object["username"] = keyName
	}
	return c.Execute(ctx, "object-add", object, nil)
}

// migrateInfo is the part of query-migrate's answer that is used here.
type migrateInfo struct {
	Status    string `json:"status"`
	Downtime  int64  `json:"downtime"` // ms
	Addresses []struct {
		Type string `json:"type"`
		Port string `json:"port"`
	} `json:"socket-address"`
}

func channel(host, port string) map[string]any {
	addr := map[string]any{"transport": "socket", "type": "inet", "host": host, "port": port}
	return map[string]any{"channels": []any{map[string]any{"channel-type": "main", "addr": addr}}}
}

func listen(ctx context.Context, target *qmp.Conn, host string) (port string, err error) {
	if err := target.Execute(ctx, "migrate-incoming", channel(host, "0"), nil); err != nil {
		return "", err
	}
	var i migrateInfo
	if err := target.Execute(ctx, "query-migrate", nil, &i); err != nil {
		return "", err
	}
	for _, a := range i.Addresses {
		if a.Type == "inet" {
			return a.Port, nil
		}
	}
	return "", errors.New("QEMU reported no port")
}
