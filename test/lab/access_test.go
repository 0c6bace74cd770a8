//go:build room

package labtest

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
)

// visitor is somebody without a certificate at port 8006 of a node.
type visitor struct {
	r            *room
	node         string
	client       *http.Client
	ticket, csrf string
}

func (r *room) visit(node string) *visitor {
	r.t.Helper()
	ca, err := os.ReadFile(fmt.Sprintf("/proc/%d/root%s", r.initOf(node), filepath.Join(nodeconfig.DefaultPaths().State, "certs", "ca.pem")))
	if err != nil {
		r.t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	tr := &http.Transport{DisableKeepAlives: true, DialContext: r.dial, TLSClientConfig: &tls.Config{RootCAs: pool}}
	return &visitor{r: r, node: node, client: &http.Client{Transport: tr}}
}

// ask sends METHOD PATH [FORM] and gives the answer's status and object.
func (v *visitor) ask(line string) (status string, data map[string]any) {
	v.r.t.Helper()
	f := append(strings.SplitN(line, " ", 3), "")
	at := fmt.Sprintf("https://10.10.1.%s:8006/api2/json%s", strings.TrimPrefix(v.node, "n"), f[1])
	req, err := http.NewRequestWithContext(v.r.ctx(patience), f[0], at, strings.NewReader(f[2]))
	if err != nil {
		v.r.t.Fatal(err)
	}
	if v.ticket != "" {
		req.Header.Set("Cookie", "PVEAuthCookie="+url.QueryEscape(v.ticket))
	}
	if v.csrf != "" {
		req.Header.Set("CSRFPreventionToken", v.csrf)
	}
	resp, err := v.client.Do(req)
	if err != nil {
		v.r.t.Fatal(err)
	}
	defer resp.Body.Close()
	var body struct{ Data map[string]any }
	_ = json.NewDecoder(resp.Body).Decode(&body) // refusals have none
	return resp.Status, body.Data
}

func (v *visitor) login(user, password string) error {
	v.r.t.Helper()
	status, data := v.ask("POST /access/ticket username=" + user + "&password=" + password)
	v.ticket, _ = data["ticket"].(string)
	v.csrf, _ = data["CSRFPreventionToken"].(string)
	if v.ticket == "" {
		return fmt.Errorf("login of %s at %s: %s", user, v.node, status)
	}
	return nil
}

func (v *visitor) gets(line, want string) {
	v.r.t.Helper()
	if status, _ := v.ask(line); !strings.HasPrefix(status, want) {
		v.r.t.Errorf("%s at %s: got %s, want %s", line, v.node, status, want)
	}
}

// usersMayWhatTheyMay logs in at n3 with what `cluster create` said on n1, and asks n3 for things of n1.
func (r *room) usersMayWhatTheyMay(created string) {
	r.t.Helper()
	password := regexp.MustCompile(`log in on port 8006 as admin@pve with the password (\S+) \(shown only once\),`).FindStringSubmatch(created)
	if password == nil {
		r.t.Fatalf("cluster create tells no password: %s", created)
	}
	const status, power = "GET /nodes/n1/status", "POST /nodes/n1/qemu/100/status/start"
	v := r.visit("n3")
	v.gets(status, "401 No ticket")
	if err := v.login("root@pam", "surely-not-this-one"); err == nil {
		r.t.Error("root logs in with a wrong password")
	}
	if err := v.login("admin@pve", password[1]); err != nil {
		r.t.Fatal(err)
	}
	v.gets(status, "200 OK")
	v.gets(power, "500 Configuration file 'nodes/n1/qemu-server/100.conf' does not exist")
	v.csrf = ""
	v.gets(power, "401 Permission denied - invalid csrf token")

	made := strings.Fields(r.Must("n2", "user add joe@pve").out)
	joe := r.visit("n3")
	r.Eventually("joe can log in at n3", patience, func() error { return joe.login("joe@pve", made[len(made)-1]) })
	joe.gets("GET /version", "200 OK")
	joe.gets(status, "403 Permission check failed (/nodes/n1, Sys.Audit)")
	r.Must("n1", "acl add /nodes joe@pve PVEAuditor")
	r.Eventually("joe may look at n1 through n3", patience, func() error {
		if got, _ := joe.ask(status); got != "200 OK" {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
	r.Must("n2", "user disable joe@pve")
	r.Eventually("joe is out", patience, func() error {
		if got, _ := joe.ask("GET /version"); !strings.HasPrefix(got, "401") {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
}
