package answer

import (
	"context"
	"net/url"

	"sauh.dev/sauh/internal/installer"
)

// firstBoot reads the section [first-boot].
func (a *File) firstBoot(f *fields) {
	if len(f.below("first-boot.")) == 0 {
		return
	}
	if !f.has("first-boot.source") {
		f.fail("first-boot.source", `is missing; use "from-iso" or "from-url"`)
	}
	a.plan.Hook.Ordering = f.choice("first-boot.ordering", installer.FullyUp, installer.NetworkOnline,
		installer.BeforeNetwork)
	if f.choice("first-boot.source", "from-iso", "from-url") == "from-iso" {
		f.refuse(`requires source = "from-url"`, "first-boot.url", "first-boot.cert-fingerprint")
		return
	}
	a.hookURL = f.text("first-boot.url")
	u, err := url.Parse(a.hookURL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		f.fail("first-boot.url", "must be an http:// or https:// address")
	} else if u.Scheme == "http" {
		f.refuse("requires an https:// address", "first-boot.cert-fingerprint")
	}
	if f.has("first-boot.cert-fingerprint") {
		if a.hookFingerprint = parseFingerprint(f.text("first-boot.cert-fingerprint")); a.hookFingerprint == nil {
			f.fail("first-boot.cert-fingerprint", "is not a SHA-256 fingerprint; write its 32 bytes in hexadecimal")
		}
	}
}

// loadHook gets the program before a disk is changed.
func (a *File) loadHook(ctx context.Context, m installer.Machine, p *installer.Plan, f *fields) {
	var err error
	switch {
	case f.err != nil, p.Hook.Ordering == "":
	case a.hookURL == "":
		p.Hook.Program, err = m.ReadHook(ctx)
		f.check("first-boot.source", err)
	default:
		if err = m.Connect(ctx, p); err == nil {
			p.Hook.Program, err = installer.FetchHook(ctx, a.hookURL, a.hookFingerprint, linkTimeout)
		}
		f.check("first-boot.url", err)
	}
}
