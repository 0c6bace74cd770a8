package nodeconfig_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheWebURLMustBeAnHTTPSOrigin(t *testing.T) {
	for given, valid := range map[string]bool{
		"": true, "https://n1.example.com:8006": true, "https://[fd00::1]:8006/": true,
		"n1:8006": false, "http://n1": false, "javascript:alert(1)": false, "https://n1/ui": false,
		"https://user@n1": false, "https://:8006": false,
	} {
		file := filepath.Join(t.TempDir(), "agent.json")
		text := fmt.Sprintf(`{"node": "n1", "mgmt": "10.0.0.1", "cluster": "10.0.1.1", "web_url": %q}`, given)
		testutil.Must(t, os.WriteFile(file, []byte(text), 0o600))
		c, err := nodeconfig.LoadConfig(file)
		if (err == nil) != valid || valid && c.WebURL != strings.TrimSuffix(given, "/") {
			t.Errorf("web_url %q: got %q, %v", given, c.WebURL, err)
		}
	}
}
