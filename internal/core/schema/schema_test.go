package schema

import (
	"strings"
	"testing"
)

func TestMethodLookupByNameAndPath(t *testing.T) {
	api := Load()
	if len(api.Methods) < 600 {
		t.Fatalf("%d methods", len(api.Methods))
	}
	for _, m := range api.Methods {
		verb, pattern, _ := strings.Cut(m.Name, " ")
		if got := api.Find(verb, strings.Split(pattern, "/")[1:]); got != m || api.Method(m.Name) != m {
			t.Errorf("%s is found as %v", m.Name, got)
		}
	}
	for path, want := range map[string]string{
		"nodes/n1/qemu/100/config":                      "GET /nodes/{node}/qemu/{vmid}/config",
		"cluster/ha/status/current":                     "GET /cluster/ha/status/current",
		"nodes/n1/storage/nas/content/nas:iso/a/b.iso":  "GET /nodes/{node}/storage/{storage}/content/{volume}",
		"nodes/n1/storage/nas/content/nas:iso%2Fdebian": "GET /nodes/{node}/storage/{storage}/content/{volume}",
	} {
		if m := api.Find("GET", strings.Split(path, "/")); m == nil || m.Name != want {
			t.Errorf("%s is %v, want %s", path, m, want)
		}
	}
	if m := api.Find("GET", []string{"no", "such"}); m != nil {
		t.Errorf("/no/such is %s", m.Name)
	}
}

func TestValidationErrorsUseProxmoxVEMessages(t *testing.T) {
	api := Load()
	for _, c := range []struct{ method, param, value, want string }{
		{"POST /nodes/{node}/qemu", "vmid", "100", ""},
		{"POST /nodes/{node}/qemu", "vmid", "99", "invalid format - value does not look like a valid VM ID"},
		{"POST /nodes/{node}/qemu", "vmid", "1e3", "type check ('integer') failed - got '1e3'"},
		{"POST /nodes/{node}/qemu", "onboot", "1", ""},
		{"POST /nodes/{node}/qemu", "onboot", "true", "type check ('boolean') failed - got 'true'"},
		{"POST /nodes/{node}/qemu", "cores", "0", "value must have a minimum value of 1"},
		{
			"POST /nodes/{node}/qemu", "cores", "99999999999999999999",
			"value must have a maximum value of 9223372036854775807",
		},
		{"POST /nodes/{node}/qemu", "cpulimit", "0.5", ""},
		{"POST /nodes/{node}/qemu", "cpulimit", "129", "value must have a maximum value of 128"},
		{"POST /nodes/{node}/qemu", "cpulimit", "Inf", "type check ('number') failed - got 'Inf'"},
		{
			"POST /nodes/{node}/qemu", "bios", "coreboot",
			"value 'coreboot' does not have a value in the enumeration 'seabios, ovmf'",
		},
		{"POST /nodes/{node}/qemu", "startdate", "soon", "value does not match the regex pattern"},
		{"POST /nodes/{node}/qemu", "name", "a..b", "invalid format - value does not look like a valid DNS name"},
		{
			"GET /cluster/resources", "type", "badcall",
			"value 'badcall' does not have a value in the enumeration 'vm, storage, node, sdn'",
		},
		{"PUT /nodes/{node}/qemu/{vmid}/config", "delete", "net0,scsi1", ""},
		{"PUT /nodes/{node}/qemu/{vmid}/config", "delete", "net0,1", "invalid format - invalid configuration ID '1'"},
		{
			"PUT /nodes/{node}/qemu/{vmid}/config", "digest", strings.Repeat("a", 41),
			"value may only be 40 characters long",
		},
		{
			"PUT /nodes/{node}/qemu/{vmid}/config", "sshkeys", "ssh-rsa A",
			"invalid format - invalid urlencoded string: ssh-rsa A",
		},
	} {
		if got := api.Method(c.method).Param(c.param).Check(c.value); got != c.want {
			t.Errorf("%s %s=%s: %q, want %q", c.method, c.param, c.value, got, c.want)
		}
	}
}

// Proxmox VE writes some of them as yes or false, and clients send 1 or 0.
func TestBooleanDefaultsAreValidValues(t *testing.T) {
	m := Load().Method("POST /storage")
	for param, want := range map[string]string{
		"create-subdirs": "1", "skip-cert-verification": "0", "krbd": "0", "preallocation": "metadata",
	} {
		if got := m.Param(param); !got.HasDefault || got.Default != want {
			t.Errorf("the default of %s is %q", param, got.Default)
		}
	}
}

func TestEveryPatternCompiles(t *testing.T) {
	for _, m := range Load().Methods {
		for _, p := range m.Params {
			if p.pattern != nil {
				p.pattern() // panics
			}
		}
	}
}

func TestFormats(t *testing.T) {
	for _, c := range []struct{ format, right, wrong string }{
		{"pve-node", "n-1", "-n"},
		{"ip", "fe80::1", "fe80::1%eth0"},
		{"ipv4", "10.0.0.1", "10.0.0.256"},
		{"ipv6", "::", "10.0.0.1"},
		{"CIDR", "10.0.0.0/8", "10.0.0.0/7"},
		{"CIDRv4", "10.0.0.0/24", "fd00::/64"},
		{"CIDRv6", "fd00::/64", "10.0.0.0/24"},
		{"mac-addr", "BC:24:11:00:00:01", "01:24:11:00:00:01"},
		{"email", "joe.doe+vms@example.org", "joe"},
		{"email-opt", "", "a b@example.org"},
		{"address", "nas.example.org", "nas..org"},
		{"pve-storage-id", "local-lvm", "nas."},
		{"an unknown format", "anything", ""},
	} {
		if got := checkFormat(c.format, c.right); got != "" {
			t.Errorf("%s %q: %s", c.format, c.right, got)
		}
		if c.wrong != "" && checkFormat(c.format, c.wrong) == "" {
			t.Errorf("%s %q passes", c.format, c.wrong)
		}
	}
}

func TestNumberedParameterUsesFamilyDefinition(t *testing.T) {
	m := Load().Method("PUT /nodes/{node}/qemu/{vmid}/config")
	for name, want := range map[string]string{
		"net0": "net[n]", "net12": "net[n]", "net01": "", "net": "", "efidisk0": "efidisk0", "x1": "",
	} {
		got := ""
		if p := m.Param(name); p != nil {
			got = p.Name
		}
		if got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func BenchmarkLoad(b *testing.B) {
	for b.Loop() {
		Load()
	}
}

func BenchmarkCheck(b *testing.B) {
	p := Load().Method("POST /nodes/{node}/qemu").Param("vmid")
	b.ReportAllocs()
	for b.Loop() {
		if p.Check("100") != "" {
			b.Fatal("refused")
		}
	}
}
