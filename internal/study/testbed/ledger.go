package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/journal"
)

// LedgerInterval is the time between two ledger records. Each costs an emulated guest 2 to 4 ms of CPU time.
const LedgerInterval = 50 * time.Millisecond

// ledgerClient drives a guest's ledger, the sequential write verification workload. It writes numbered records to the
// guest's disk and logs each acknowledgment, so that CheckLedger can detect lost writes.
type ledgerClient struct {
	client  *prober // nil while it is stopped
	files   []string
	counted int // acknowledged records that a check has reported
}

// StartLedger starts writing records, and returns after the first is acknowledged. It is idempotent.
func (b *Testbed) StartLedger(ctx context.Context, g *Guest) error {
	if g.ledger.client != nil {
		return nil
	}
	acknowledged := make(chan struct{}, 1)
	p, err := b.startProber(g, func(text []byte) {
		var line probe.LedgerLine
		if len(acknowledged) == 0 && json.Unmarshal(text, &line) == nil && line.Kind == probe.KindAck {
			acknowledged <- struct{}{}
		}
	}, "ledger", "--interval", LedgerInterval.String())
	if err != nil {
		return err
	}
	g.ledger.client, g.ledger.files = p, append(g.ledger.files, p.path)
	return Await(ctx, g.Name()+" to acknowledge a write", stepTimeout, func(context.Context) error {
		if len(acknowledged) == 0 {
			return errors.Join(errors.New("no acknowledgment on TCP port 7000"), p.exited())
		}
		return nil
	})
}

// StopLedger stops writing records. It is idempotent.
func (g *Guest) StopLedger() error {
	p := g.ledger.client
	if g.ledger.client = nil; p == nil {
		return nil
	}
	return errors.Join(p.exited(), p.stop())
}

// LedgerResult compares the records that a guest acknowledged with its disk.
type LedgerResult struct {
	// Acknowledged counts the records since the previous check. Lost and Wrong also cover the earlier ones.
	Acknowledged, Lost, Wrong int
	// LostSpan is the period in which the lost records were acknowledged, assuming that they are the newest.
	LostSpan time.Duration
}

// CheckLedger stops the client and reads the whole ledger back. An error means that it could not be compared.
func (b *Testbed) CheckLedger(ctx context.Context, g *Guest, after string) (r LedgerResult, err error) {
	var v probe.Verdict
	if err = g.StopLedger(); err == nil {
		var out []byte
		// the probe also exits with an error if writes were lost
		if out, err = b.runProbe(ctx, g, "verify", g.ledger.files...); len(out) > 0 {
			err = json.Unmarshal(out, &v)
		}
	}
	r = LedgerResult{
		Acknowledged: v.Acknowledged - g.ledger.counted, Lost: v.Lost,
		Wrong: v.Wrong + v.Duplicated + len(v.Chain.Problems),
	}
	check := journal.LedgerCheck{
		At: b.Now(), Guest: g.Name(), After: after, Acknowledged: v.Acknowledged, Lost: r.Lost, Wrong: r.Wrong,
		Unknown: v.Unacknowledged,
	}
	if err != nil {
		check.Err = err.Error()
	}
	b.Recorder.Edit(func(run *journal.Run) { run.Ledger = append(run.Ledger, check) })
	if err != nil {
		return r, fmt.Errorf("verify the ledger of %s: %w", g.Name(), err)
	}
	g.ledger.counted = v.Acknowledged
	if r.Lost > 0 { // start a new log, because new records will overwrite the slots of the lost ones
		r.LostSpan, err = newestSpan(g.ledger.files, r.Lost)
		g.ledger = ledgerClient{}
	}
	return r, err
}

// newestSpan is the time from the acknowledgment before the newest count records to the last one.
func newestSpan(files []string, count int) (time.Duration, error) {
	var h probe.History
	for _, name := range files {
		f, err := os.Open(name)
		if err != nil {
			return 0, err
		}
		if err := errors.Join(h.ReadHistory(f), f.Close()); err != nil {
			return 0, err
		}
	}
	last := len(h.Acks) - 1
	return h.Acks[last].At - h.Acks[max(0, last-count)].At, nil
}
