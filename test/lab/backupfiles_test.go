//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup/guestfs"
	"sauh.dev/sauh/internal/testutil"
)

// The repository is local to n1, so the other nodes forward their requests.
func TestBackupFilesHowTo(t *testing.T) {
	if err := guestfs.Installed(); err != nil {
		t.Skip(err)
	}
	r := open(t)
	c := newWritingContainer(r, "nas")
	c.sh("echo 10.0.0.1 saved >/etc/hosts")
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /var/lib/repo --nodes n1")
	archive, _ := c.backUp("nas")
	images, _ := c.backUp("repo")
	r.Must("n1", "ct stop 200")

	// Without KVM, the libguestfs appliance takes longer to boot than one request may last.
	b := testutil.Value(r.API("n2").FindBackup(r.ctx(waitTimeout), "", images))(t)
	testutil.Value(r.API("n2").BackupFiles(r.ctx(5*time.Minute), b, "/"))(t)

	for _, source := range []struct{ volume, node, root, data string }{
		{images, "n2", "/rootfs", "/mp0"}, {archive, "n3", "", "/data"},
	} {
		p := r.HowTo("restore-files.md", "Download a file")
		p.Step(source.node, "VOLUME", source.volume)
		replace := []string{"VOLUME", source.volume, "/scsi0-part1", source.root}
		if list := p.Step(source.node, replace...); !strings.Contains(list, source.root+"/etc/hosts") {
			t.Errorf("%s lacks /etc/hosts:\n%s", source.volume, list)
		}
		p.Run(source.node, append(replace, "--save ", "--save /root/")...)
		got := r.Shell(source.node,
			"cd /root; cat hosts; busybox unzip -p etc.zip etc/hosts; tar -xOf etc.tar.zst etc/hosts")
		if strings.Count(got, "10.0.0.1 saved") != 3 {
			t.Errorf("the downloads from %s have %q", source.volume, got)
		}
		sum := r.Shell(source.node, "sauh backup files "+source.volume+" "+source.data+"/first.bin --save - | md5sum")
		if !strings.Contains(c.sums, strings.Fields(sum)[0]+"  /data/first.bin") {
			t.Errorf("the file from %s has the checksum %s, want that in\n%s", source.volume, sum, c.sums)
		}
	}

	const appliance = "pgrep -u 1100000001,1100000002,1100000003,1100000004 || true"
	if r.Shell("n1", appliance) == "" {
		t.Error("the appliance did not keep running")
	}
	r.Must("n1", "backup remove "+images)
	r.Refused("n2", "api get /nodes/n1/storage/repo/file-restore/list filepath=/ volume="+images, "does not exist")
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	r.Eventually("the appliance exits with the agent", waitTimeout, func() error {
		if left := r.Shell("n1", appliance); left != "" {
			return fmt.Errorf("processes %s still exist", left)
		}
		return nil
	})
}
