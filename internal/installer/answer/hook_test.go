package answer_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/installer"
	"sauh.dev/sauh/internal/installer/answer"
	"sauh.dev/sauh/internal/installer/installertest"
	"sauh.dev/sauh/internal/testutil"
)

func TestLVMOptionsLimitTheDiskOrGetANotice(t *testing.T) {
	for size, end := range map[string]string{"20": "20480M", "20.5": "20992M", "64": "0", "500": "0"} {
		s := installertest.New(t)
		text := edited(t, `["sda"]`, `["sda"]`+"\nlvm.swapsize = 0\nlvm.maxvz = 0\nlvm.hdsize = "+size)
		notices := strings.Join(testutil.Value(answer.Parse([]byte(text)))(t).Notices, "\n")
		testutil.Must(t, s.Install(t.Context(), testutil.Value(plan(t, s, text, false))(t), func(string) {}))
		if ran := strings.Join(s.Changes(), "\n"); !strings.Contains(ran, "--new=4:0:"+end+" ") ||
			!strings.Contains(notices, "lvm.swapsize has no effect") {
			t.Errorf("hdsize %s: %s\n%s", size, notices, ran)
		}
	}
}

func TestTheFirstBootProgramIsInstalledFromTheMediumOrAURL(t *testing.T) {
	const program = "#!/bin/sh\necho hello\n"
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/hook" {
			w.WriteHeader(http.StatusNotFound)
		}
		io.WriteString(w, program)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	from := "source = 'from-url'\nurl = '" + server.URL
	pinned := fmt.Sprintf("'\ncert-fingerprint = '% X'", sha256.Sum256(server.Certificate().Raw))
	for _, c := range []struct{ section, unit, refusal string }{
		{"source = 'from-iso'", "do sleep 2; done", ""},
		{"source = 'from-iso'\nordering = 'before-network'", "Before=network-pre.target", ""},
		{from + "/hook" + pinned + "\nordering = 'network-online'", "proxmox-first-boot network-online\n", ""},
		{from + "/none" + pinned, "", "404"},
		{from + "/hook?token=hush'", "", "set cert-fingerprint"},
		{from + "/hook'\ncert-fingerprint = '" + installertest.Fingerprint + "'", "", "does not match"},
	} {
		s := installertest.New(t)
		s.Devices = append(s.Devices, installer.Disk{Name: "sr1", Label: "PROXMOX-AIS"})
		s.Write("/run/sauh-iso/answer/proxmox-first-boot", program)
		file := testutil.Value(answer.Parse([]byte(valid + "[first-boot]\n" + c.section)))(t)
		p, err := file.Plan(t.Context(), s.Machine, false)
		if c.refusal != "" {
			if got := fmt.Sprint(err); !strings.Contains(got, c.refusal) || strings.Contains(got, "hush") {
				t.Errorf("%s: got %v", c.section, err)
			}
			continue
		}
		testutil.Must(t, err)
		testutil.Must(t, s.Install(t.Context(), p, func(string) {}))
		const path = "/var/lib/sauh-first-boot-hook/proxmox-first-boot"
		unit := s.Installed("/etc/systemd/system/multi-user.target.wants/sauh-first-boot-hook.service")
		mode := testutil.Value(os.Stat(s.Root + installertest.Target + path))(t).Mode()
		if s.Installed(path) != program || mode != 0o700 || !strings.Contains(unit, c.unit) {
			t.Errorf("%s: the mode is %v, and the unit\n%s", c.section, mode, unit)
		}
	}
}
