//go:build lab && measure

package labtest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil/figure"
)

// watcher is a client that polls a node for all resources over its own connection.
type watcher struct {
	client *http.Client
	url    string
	header http.Header
}

// poll returns the time until the response is complete. It accepts compression, as most clients do, but does not
// decompress.
func (w watcher) poll(ctx context.Context) (time.Duration, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, w.url, nil)
	if err != nil {
		return 0, err
	}
	req.Header = w.header
	began := time.Now()
	resp, err := w.client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if _, err = io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the response is %s", resp.Status)
	}
	return time.Since(began), err
}

// watchers returns n clients in the lab's own network, spread over the nodes.
func (r *testLab) watchers(n int) (all []watcher) {
	r.t.Helper()
	r.Must("n1", "user add mon@pve")
	r.t.Cleanup(func() { r.Must("n1", "user remove mon@pve") })
	r.Must("n1", "acl add / mon@pve PVEAuditor")
	secret, err := r.API("n1").AddToken(r.ctx(waitTimeout), "mon@pve!tk", map[string]string{"privsep": "0"})
	if err != nil {
		r.t.Fatal(err)
	}
	header := client.TokenHeader("mon@pve!tk", secret)
	header.Set("Accept-Encoding", "gzip")
	for i := range n {
		//nolint:gosec // who answers is no question here
		tr := &http.Transport{DialContext: r.dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
		r.t.Cleanup(tr.CloseIdleConnections)
		url := "https://" + lab.MgmtAddress(i%len(r.names)+1) + ":8006/api2/json/cluster/resources"
		all = append(all, watcher{&http.Client{Transport: tr}, url, header})
	}
	return all
}

// Two hundred clients fetch all resources each second from three nodes with 100 guests, some of them running.
func TestMeasureManyClients(t *testing.T) {
	const (
		clients, guests, running = 200, 100, 9
		span                     = 10 // seconds
		limit                    = 200 * time.Millisecond
	)
	r := open(t)
	for i := range guests {
		g := r.Guest(model.VMID(200 + i))
		g.task(func(ctx context.Context, c *client.Client) (string, error) {
			return c.CreateGuest(ctx, r.names[i%len(r.names)], api.CreateGuestRequest{
				VMID: g.id, Start: i < running, Params: map[string]string{
					"name": "guest-" + g.id.String(), "memory": "32", "net0": "virtio,bridge=vmbr0",
					"args": "-boot reboot-timeout=-1",
				},
			})
		})
	}
	all := r.watchers(clients)
	for _, w := range all { // connects
		if _, err := w.poll(r.ctx(waitTimeout)); err != nil {
			t.Fatal(err)
		}
	}
	r.waitOut(5 * time.Second) // until the running guests have halted

	var mu sync.Mutex
	var times []time.Duration
	var failed []error
	var wg sync.WaitGroup
	began := time.Now()
	for i, w := range all {
		wg.Go(func() {
			for s := range span {
				time.Sleep(time.Until(began.Add(time.Duration(s)*time.Second + time.Second*time.Duration(i)/clients)))
				took, err := w.poll(r.ctx(waitTimeout))
				mu.Lock()
				if times = append(times, took); err != nil {
					failed = append(failed, err)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if len(failed) > 0 {
		t.Errorf("requests failed: %v", failed[:min(3, len(failed))])
	}
	target := "≤ " + figure.Format(figure.MS(limit), "ms") + ", no error"
	f := figure.Percentile("clients/99th percentile", times, 99)
	f.Want(target, f.Value <= figure.MS(limit) && len(failed) == 0).Report(t)
}
