//go:build lab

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

// httpSession is an API client on port 8006 of a node, without a client certificate.
type httpSession struct {
	r            *testLab
	node         string
	client       *http.Client
	ticket, csrf string
}

func (r *testLab) newSession(node string) *httpSession {
	r.t.Helper()
	ca, err := os.ReadFile(fmt.Sprintf("/proc/%d/root%s",
		r.initOf(node), filepath.Join(nodeconfig.DefaultPaths().State, "certs", "ca.pem")))
	if err != nil {
		r.t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	tr := &http.Transport{DisableKeepAlives: true, DialContext: r.dial, TLSClientConfig: &tls.Config{RootCAs: pool}}
	return &httpSession{r: r, node: node, client: &http.Client{Transport: tr}}
}

// request sends METHOD PATH [FORM] and returns the response's status and data.
func (v *httpSession) request(line string) (status string, data map[string]any) {
	v.r.t.Helper()
	f := append(strings.SplitN(line, " ", 3), "")
	at := fmt.Sprintf("https://10.10.1.%s:8006/api2/json%s", strings.TrimPrefix(v.node, "n"), f[1])
	req, err := http.NewRequestWithContext(v.r.ctx(waitTimeout), f[0], at, strings.NewReader(f[2]))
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
	_ = json.NewDecoder(resp.Body).Decode(&body) // error responses have no body
	return resp.Status, body.Data
}

func (v *httpSession) login(user, password string) error {
	v.r.t.Helper()
	status, data := v.request("POST /access/ticket username=" + user + "&password=" + password)
	v.ticket, _ = data["ticket"].(string)
	v.csrf, _ = data["CSRFPreventionToken"].(string)
	if v.ticket == "" {
		return fmt.Errorf("login of %s at %s: %s", user, v.node, status)
	}
	return nil
}

func (v *httpSession) mustGet(line, want string) {
	v.r.t.Helper()
	if status, _ := v.request(line); !strings.HasPrefix(status, want) {
		v.r.t.Errorf("%s at %s: got %s, want %s", line, v.node, status, want)
	}
}

// checkPermissions logs in at n3 with the password that `cluster create` printed on n1, and accesses n1's resources
// through n3.
func (r *testLab) checkPermissions(created string) {
	r.t.Helper()
	password := regexp.MustCompile(`log in on port 8006 as admin@pve with the password (\S+) \(shown only once\),`).
		FindStringSubmatch(created)
	if password == nil {
		r.t.Fatalf("cluster create printed no password: %s", created)
	}
	const status, power = "GET /nodes/n1/status", "POST /nodes/n1/qemu/100/status/start"
	v := r.newSession("n3")
	v.mustGet(status, "401 No ticket")
	if err := v.login("root@pam", "surely-not-this-one"); err == nil {
		r.t.Error("root logged in with a wrong password")
	}
	if err := v.login("admin@pve", password[1]); err != nil {
		r.t.Fatal(err)
	}
	v.mustGet(status, "200 OK")
	v.mustGet(power, "500 Configuration file 'nodes/n1/qemu-server/100.conf' does not exist")
	v.csrf = ""
	v.mustGet(power, "401 Permission denied - invalid csrf token")

	output := strings.Fields(r.Must("n2", "user add joe@pve").out)
	joe := r.newSession("n3")
	r.Eventually("joe can log in at n3", waitTimeout, func() error {
		return joe.login("joe@pve", output[len(output)-1])
	})
	joe.mustGet("GET /version", "200 OK")
	joe.mustGet(status, "403 Permission check failed (/nodes/n1, Sys.Audit)")
	r.Must("n1", "acl add /nodes joe@pve PVEAuditor")
	r.Eventually("joe can read n1's status through n3", waitTimeout, func() error {
		if got, _ := joe.request(status); got != "200 OK" {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
	r.Must("n2", "user disable joe@pve")
	r.Eventually("joe's access is revoked", waitTimeout, func() error {
		if got, _ := joe.request("GET /version"); !strings.HasPrefix(got, "401") {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
}
