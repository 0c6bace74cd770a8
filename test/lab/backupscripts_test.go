//go:build lab

package labtest

import (
	"strings"
	"testing"
)

// mustPrint runs a script with bash, which stops at the first failure, also within a pipe.
func (r *testLab) mustPrint(script string, want ...string) {
	r.t.Helper()
	out, err := r.Exec(r.ctx(2*waitTimeout), "n1", "bash", "-eo", "pipefail", "-c", script).CombinedOutput()
	if err != nil || !all(string(out), want) {
		r.t.Fatalf("%s\nwant %q, got %v:\n%s", script, want, err, out)
	}
}

func TestBackupScriptsForProxmoxVEWork(t *testing.T) {
	r := open(t)
	c := newWritingContainer(r, "nas")
	t.Cleanup(func() { r.Shell("n1", "rm -f /etc/vzdump.conf") })
	r.mustPrint(`cd /tmp
cat >hook <<'END'
#!/bin/sh -e
printf '%s ' $1 >>/tmp/phases
case $1 in
pre-stop) pct exec $3 -- touch /paused;;
post-restart) pct exec $3 -- rm /paused;;
log-end) grep -q "Finished Backup of VM $3" $LOGFILE;;
esac
END
chmod +x hook
printf 'apply-all: 1\ncompress: zstd\nstorage: nas\nscript: /tmp/hook\n' >/etc/vzdump.conf
vzdump 200 --mode snapshot | tee out
rm /etc/vzdump.conf
archive=$(awk '/tar.zst/ {print $NF}' out | tr -d "'")
tar -tf "$archive" ./paused
pct restore 202 "$archive" --storage nas --unprivileged false -ignore-unpack-errors 1
test "$(pvesm path "$(awk '$3 == "created" {print $4}' out)")" = "$archive"
cat phases`, "INFO: Backup job finished successfully\nTASK OK\n",
		"job-init job-start backup-start pre-stop pre-restart post-restart backup-end log-end job-end")

	r.mustPrint(`cd /tmp; rm phases; mkdir dumps
! vzdump 200 999 --mode stop --script hook --dumpdir dumps --compress lzo --maxfiles 1 --mailto a --mailto b \
	--notification-mode notification-system || exit 1
lzop -t dumps/*.tar.lzo; cat phases`, "--mailto a,b", "keep-last=1", "ERROR: Backup of VM 999 failed",
		"job-start backup-start pre-stop pre-restart post-restart backup-end log-end job-end")

	r.mustPrint(`cd /tmp; pvesm add dir sleepy --path /tmp/dumps --content backup
pvesm set sleepy --disable 1
printf '#!/bin/sh\ntest $1 != job-init || pvesm set $STOREID --disable 0\n' >hook
vzdump 202 --storage sleepy --script hook`, "TASK OK")

	r.mustPrint(`vzdump 200 --stdout | pct restore --rootfs 0.1 203 - --storage nas
vzdump 200 --stdout --compress zstd | pct restore 201 - --unique --start`, "INFO: sending archive to stdout")
	c.mustBeRestored(201, "n1")
	r.mustPrint(`! { vzdump 202 --stdout | head -c -1024 | pct restore 204 -; } || exit 1
! pct config 204`, "truncated")
}

func TestBackupThroughAPipeSucceedsOnlyIfItIsComplete(t *testing.T) {
	r := open(t)
	r.Must("n1", "qm create 150 --scsi0 nas:0.0625,format=raw --memory 64")
	r.randomDisk(8)
	want := r.diskSum(150, "scsi0")
	r.Must("n1", "qm start 150")
	r.mustPrint("vzdump 150 --stdout --compress zstd | qmrestore - 151 --unique; vzdump 150 --stdout >/tmp/150.vma")
	for script, message := range map[string]string{
		"head -c -1 /tmp/150.vma | qmrestore - 151 --force": "truncated",
		"qmrestore - 151 --force </dev/null":                "standard input is empty",
		"qmrestore - 151 </tmp/150.vma":                     "already exists",
		"pct restore 152 - </tmp/150.vma":                   "use `qmrestore - VMID`",
		"vzdump 150 --stdout >/dev/full":                    "no space left",
		"vzdump 150 --stdout | head -c 100 >/dev/null":      "",
		"vzdump 150 151 --stdout":                           "a single VM",
		"vzdump 150 --stdout --storage nas":                 "at the same time",
		"pvesh create /nodes/n1/vzdump --vmid 150 --stdout": "only allowed on the command line",
		`vzdump 150 --stdout --bwlimit 1024 | { head -c 100 >/dev/null; vzdump --stop 1; ` +
			`tail -n 1; }`: "backup has failed",
	} {
		r.mustPrint("if "+script+"; then exit 1; fi\nvzdump --stop 1 --quiet 1", message)
	}
	if got := r.diskSum(151, "scsi0"); got != want {
		t.Errorf("the restored disk has the checksum %s, want %s", got, want)
	}
	tasks := r.Must("n1", "api get /nodes/n1/tasks typefilter=vzdump vmid=150 errors=1").out
	if failed := strings.Count(tasks, "UPID:"); failed < 3 {
		t.Errorf("want three failed backups, got\n%s", tasks)
	}
	r.mustPrint("! ls -d /run/sauh/pipe*")
}
