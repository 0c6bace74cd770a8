//go:build room && measure

package labtest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil/figure"
)

// watcher is one of the programs that ask a node for all resources, over a connection of its own.
type watcher struct {
	client *http.Client
	url    string
	header http.Header
}

// ask returns how long the whole answer took. It takes answers compressed, as most programs do, and does not unpack them.
func (w watcher) ask(ctx context.Context) (time.Duration, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, w.url, nil)
	if err != nil {
		return 0, err
	}
	req.Header = w.header
	begun := time.Now()
	resp, err := w.client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if _, err = io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the answer is %s", resp.Status)
	}
	return time.Since(begun), err
}

// watchers are so many, each at the next node. They look from the room's own network.
func (r *room) watchers(n int) (all []watcher) {
	r.t.Helper()
	r.Must("n1", "user add mon@pve")
	r.t.Cleanup(func() { r.Must("n1", "user remove mon@pve") })
	r.Must("n1", "acl add / mon@pve PVEAuditor")
	secret, err := r.API("n1").AddToken(r.ctx(patience), "mon@pve!tk", map[string]string{"privsep": "0"})
	if err != nil {
		r.t.Fatal(err)
	}
	header := client.TokenHeader("mon@pve!tk", secret)
	header.Set("Accept-Encoding", "gzip")
	for i := range n {
		tr := &http.Transport{DialContext: r.dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // who answers is no question here
		r.t.Cleanup(tr.CloseIdleConnections)
		url := "https://" + lab.MgmtAddress(i%len(r.names)+1) + ":8006/api2/json/cluster/resources"
		all = append(all, watcher{&http.Client{Transport: tr}, url, header})
	}
	return all
}

// peakMiB is the most memory that a node's agent had so far, with its store.
func (r *room) peakMiB(node string) float64 {
	r.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", r.PID(node, agentUnit)))
	m := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(text)
	if err != nil || m == nil {
		r.t.Fatalf("%s's agent has no memory: %v", node, err)
	}
	kib, _ := strconv.ParseFloat(string(m[1]), 64)
	return kib / 1024
}

// Two hundred programs ask three real nodes with 100 guests, some of which run, for all resources each second.
func TestMeasureManyClients(t *testing.T) {
	const (
		clients, guests, running = 200, 100, 9
		span                     = 30 // seconds
		limit                    = 200 * time.Millisecond
	)
	r := open(t)
	for i := range guests {
		g := r.Guest(model.VMID(200 + i))
		g.task(func(ctx context.Context, c *client.Client) (string, error) {
			return c.CreateGuest(ctx, r.names[i%len(r.names)], api.CreateGuestRequest{VMID: g.id, Start: i < running, Params: map[string]string{
				"name": "guest-" + g.id.String(), "memory": "32", "net0": "virtio,bridge=vmbr0", "args": "-boot reboot-timeout=-1",
			}})
		})
	}
	all := r.watchers(clients)
	for _, w := range all { // connects
		if _, err := w.ask(r.ctx(patience)); err != nil {
			t.Fatal(err)
		}
	}
	r.waitOut(10 * time.Second) // until the guests that run have halted

	var mu sync.Mutex
	var times []time.Duration
	var failed []error
	var wg sync.WaitGroup
	begun := time.Now()
	for i, w := range all {
		wg.Go(func() {
			for s := range span {
				time.Sleep(time.Until(begun.Add(time.Duration(s)*time.Second + time.Second*time.Duration(i)/clients)))
				took, err := w.ask(r.ctx(patience))
				mu.Lock()
				if times = append(times, took); err != nil {
					failed = append(failed, err)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(times)
	at := func(part float64) time.Duration {
		return times[int(part*float64(len(times)-1))].Round(10 * time.Microsecond)
	}
	fmt.Printf("%d answers to %d clients of %d nodes in %v: p50 %v, p99 %v, longest %v, %d errors\n",
		len(times), clients, len(r.names), time.Since(begun).Round(time.Second), at(0.5), at(0.99), at(1), len(failed))
	for _, n := range r.names {
		fmt.Printf("most memory of %s's agent with its store: %.0f MiB\n", n, r.peakMiB(n))
	}
	if len(failed) > 0 {
		t.Errorf("requests failed: %v", failed[:min(3, len(failed))])
	}
	target := "≤ " + figure.Format(figure.MS(limit), "ms") + ", no error"
	figure.Time("clients/99th percentile", at(0.99)).Want(target, at(0.99) <= limit && len(failed) == 0).Report(t)
}
