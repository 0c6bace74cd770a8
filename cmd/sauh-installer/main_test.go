package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/installer/answer"
)

func TestAnInstalledMachineIsNotToldToInstallAgain(t *testing.T) {
	const invitation = "install without the file"
	if text := stopped(errors.New("network.cidr: is missing")); !strings.Contains(text, invitation) {
		t.Errorf("an invalid file gives %q", text)
	}
	text := stopped(fmt.Errorf("%w on /dev/sda", answer.ErrInstalled))
	if !strings.Contains(text, "/dev/sda") || strings.Contains(text, invitation) {
		t.Errorf("an installed machine gives %q", text)
	}
}
