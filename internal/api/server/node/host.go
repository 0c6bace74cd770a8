package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
)

// Host serves a node's DNS settings, block devices and certificates.
type Host struct {
	host  api.HostSettings
	disks api.DiskActions
}

// NewHost returns a handler that uses the given dependencies.
func NewHost(host api.HostSettings, disks api.DiskActions) *Host {
	return &Host{host: host, disks: disks}
}

// Routes returns the routes that h serves.
func (h *Host) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/dns", h.resolver),
		rest.OnNode("PUT /nodes/{node}/dns", h.setResolver, rest.Text("search"), rest.Text("dns1"), rest.Text("dns2"),
			rest.Text("dns3")),
		rest.OnNode("GET /nodes/{node}/disks/list", h.blockDevices, rest.Flag("include-partitions"),
			rest.Flag("skipsmart"), rest.OneOf("type", "unused", "journal_disks")),
		rest.OnNode("GET /nodes/{node}/certificates/info", h.certificates),
		rest.OnNode("POST /nodes/{node}/certificates/custom", h.setCertificate,
			rest.Required(rest.Text("certificates")), rest.Secret(rest.Text("key")), rest.Flag("force"),
			rest.Flag("restart")),
		rest.OnNode("DELETE /nodes/{node}/certificates/custom", func(context.Context, *rest.Call) (any, error) {
			return nil, h.host.RemoveCustomCertificate()
		}, rest.Flag("restart")),
		rest.OnNode("GET /nodes/{node}/subscription", func(context.Context, *rest.Call) (any, error) {
			return rest.Object{
				"status":  "notfound",
				"message": "There is no subscription key; Sauh does not require one",
			}, nil
		}),
	}
}

func (h *Host) resolver(context.Context, *rest.Call) (any, error) {
	servers, search, err := h.host.Resolver()
	if err != nil {
		return nil, err
	}
	o := rest.Object{}
	rest.SetNonEmpty(o, "search", search)
	for i, server := range servers[:min(3, len(servers))] {
		o["dns"+strconv.Itoa(i+1)] = server
	}
	return o, nil
}

// setResolver removes the settings that the request omits, as Proxmox VE does.
func (h *Host) setResolver(_ context.Context, c *rest.Call) (any, error) {
	domains := strings.FieldsFunc(c.Args["search"], func(r rune) bool { return r == ' ' })
	for _, d := range domains {
		if strings.Trim(strings.ToLower(d), "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
			return nil, rest.InvalidParam("search", "%q is not a valid domain name, such as example.org", d)
		}
	}
	var servers []string
	for _, name := range []string{"dns1", "dns2", "dns3"} {
		if server := c.Args[name]; server != "" {
			servers = append(servers, server)
		}
	}
	return nil, h.host.SetResolver(servers, strings.Join(domains, " "))
}

func (h *Host) certificates(context.Context, *rest.Call) (any, error) {
	cert, err := h.host.Certificate()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{certificateRow("pve-ssl.pem", cert)}
	if custom := h.host.CustomCertificate(); custom != nil {
		out = append(out, certificateRow(customCertificateFile, custom))
	}
	return out, nil
}

// customCertificateFile is Proxmox VE's file name for the custom certificate.
const customCertificateFile = "pveproxy-ssl.pem"

// setCertificate takes effect for the next connection, without a restart.
func (h *Host) setCertificate(_ context.Context, c *rest.Call) (any, error) {
	if h.host.CustomCertificate() != nil && !c.Args.Bool("force") {
		return nil, rest.InvalidParam("force", "this node already has a custom certificate; use force to replace it")
	}
	if err := h.host.SetCustomCertificate(c.Args["certificates"], c.Args["key"]); err != nil {
		return nil, err
	}
	return certificateRow(customCertificateFile, h.host.CustomCertificate()), nil
}

func certificateRow(file string, cert *x509.Certificate) rest.Object {
	names := append([]string{}, cert.DNSNames...)
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	sum := sha256.Sum256(cert.Raw)
	o := rest.Object{
		"filename": file, "subject": cert.Subject.String(), "issuer": cert.Issuer.String(), "san": names,
		"notbefore": cert.NotBefore.Unix(), "notafter": cert.NotAfter.Unix(),
		"fingerprint": render.Fingerprint(sum[:]),
		"pem":         string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})),
	}
	if key, ok := cert.PublicKey.(*ecdsa.PublicKey); ok {
		o["public-key-type"], o["public-key-bits"] = "id-ecPublicKey", key.Curve.Params().BitSize
	}
	return o
}
