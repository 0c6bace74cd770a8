package main

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"strings"
)

// machine says why this machine cannot run a kind of test: those with a lab (a test cluster on this host), those of the
// web UI, and those with a browser. An empty reason means that it can.
type machine struct {
	noLab, noWeb, noBrowser string
}

func inspectMachine(ctx context.Context) machine {
	var m machine
	if out, err := exec.CommandContext(ctx, "scripts/prerequisites.sh", "--tests").CombinedOutput(); err != nil {
		_, problems, _ := strings.Cut(strings.TrimSpace(string(out)), "\n  - ")
		m.noLab = cmp.Or(strings.ReplaceAll(problems, "\n  - ", "; "), "scripts/prerequisites.sh: "+err.Error())
	}
	if _, err := os.Stat("web/node_modules/.installed-lock.json"); err != nil || !installed("npm") {
		m.noWeb = "Node.js or the packages of the web UI are missing: run make setup-web"
	}
	if m.noBrowser = m.noWeb; m.noWeb == "" && !installed(cmp.Or(os.Getenv("SAUH_CHROMIUM"), "chromium")) {
		m.noBrowser = "Chromium is missing: install it, or set SAUH_CHROMIUM to the path of Chromium or Chrome"
	}
	return m
}

func installed(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}
