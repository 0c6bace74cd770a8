//go:build lab

package labtest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

func TestBackupJobRunsOnTwoNodesPrunesAndNotifies(t *testing.T) {
	r := open(t)
	hook := new(notifytest.Webhook)
	l, _, _ := r.listenInLab()
	server := &http.Server{Handler: hook}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	r.Must("n1", "notification target add webhook jobs --url http://"+l.Addr().String())
	r.Must("n1", "notification matcher add pooled --target jobs --match-field exact:job-id=pooled")
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,backup")
	r.Must("n1", "pool create saved")
	r.Must("n1", "api post /nodes/n1/qemu vmid=181 name=first memory=64 virtio0=nas:0.01 pool=saved")
	r.Must("n1", "api post /nodes/n2/qemu vmid=182 name=second memory=64 virtio0=nas:0.01 pool=saved")
	uncovered := func() string { return r.Must("n3", "backup uncovered").out }
	r.Eventually("the guests exist", waitTimeout, func() error {
		if got := uncovered(); !strings.Contains(got, "first") || !strings.Contains(got, "second") {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})

	r.Must("n3",
		"backup job create pooled --pool saved --schedule *:*:0/20 --storage nas --keep-last 1 --notes {{guestname}}")
	if got := uncovered(); strings.Contains(got, "first") || strings.Contains(got, "second") {
		t.Errorf("the job does not cover its guests:\n%s", got)
	}
	var messages []string
	awaitNotifications := func(n int) {
		r.Eventually(fmt.Sprint(n, " notifications"), waitTimeout, func() error {
			messages = nil
			for _, request := range hook.Requests() {
				var got notify.Notification
				testutil.Must(t, json.Unmarshal([]byte(request.Body), &got))
				if got.Severity != notify.Info || got.Fields["type"] != "vzdump" {
					t.Fatalf("got %+v", got)
				}
				messages = append(messages, got.Message)
			}
			if len(messages) < n {
				return fmt.Errorf("got %q", messages)
			}
			return nil
		})
	}
	awaitNotifications(2)
	r.Must("n3", "backup job set pooled --disable")
	r.Eventually("the last scheduled run has succeeded", waitTimeout, func() error {
		job, err := r.API("n2").BackupJob(r.ctx(waitTimeout), "pooled")
		if err == nil && job["last-status"] != "OK" {
			err = fmt.Errorf("got %v", job)
		}
		return err
	})
	r.Must("n2", "backup job run pooled")
	awaitNotifications(4)
	t.Log(messages[0])

	volumes := func(pattern, text string) []string {
		return slices.Compact(
			slices.Sorted(slices.Values(regexp.MustCompile("nas:backup/"+pattern+`\S+`).FindAllString(text, -1))),
		)
	}
	listed := r.Must("n1", "backup list --storage nas").out
	for _, kind := range []string{"vzdump-qemu-181", "vzdump-qemu-182", "sauh-config"} {
		created, kept := volumes(kind, strings.Join(messages, "\n")), volumes(kind, listed)
		if len(created) < 2 || len(kept) != 1 || kept[0] == created[0] {
			t.Fatalf("of %q, pruning has kept %q", created, kept)
		}
	}
	mustExtract := func(node, volume string, secrets bool) {
		r.Must(node, "backup extract "+volume+" /run/extracted.gz")
		got := r.Shell(node, "zcat /run/extracted.gz; rm /run/extracted.gz")
		if !strings.Contains(got, "182.conf") || strings.Contains(got, "PRIVATE KEY") != secrets {
			t.Errorf("%s lacks a guest, or does not have secrets = %t", volume, secrets)
		}
	}
	mustExtract("n3", volumes("sauh-config", listed)[0], false)

	r.Shell("n2",
		"echo 'long password' | sauh storage add kopia sealed --path /run/sealed --nodes n2 --password-file -")
	r.Must("n2", "backup job set pooled --storage sealed --node n2")
	r.Must("n2", "backup job run pooled")
	listed = r.Must("n2", "backup list --storage sealed").out
	mustExtract("n2", regexp.MustCompile(`sealed:backup/config/\S+`).FindString(listed), true)

	r.Must("n1", "backup job remove pooled")
}
