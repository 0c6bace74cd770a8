package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/installer/answer"
)

func TestStoppedInstallationReportsTheNextStep(t *testing.T) {
	invalid, installed := errors.New("network.cidr: is missing"), fmt.Errorf("%w on /dev/sda", answer.ErrInstalled)
	for _, c := range []struct {
		err                   error
		rebootOnError, reboot bool
		end                   string
	}{
		{invalid, false, false, "or install without the file.\n"},
		{invalid, true, true, "restarts in 30s, because the file sets reboot-on-error.\n"},
		{installed, false, false, "/dev/sda\n"},
		{installed, true, false, "/dev/sda\n"},
	} {
		text, reboot := explainFailure(c.err, c.rebootOnError)
		if !strings.Contains(text, c.err.Error()) || !strings.HasSuffix(text, c.end) || reboot != c.reboot {
			t.Errorf("%v with reboot-on-error=%v: reboot=%v, %q", c.err, c.rebootOnError, reboot, text)
		}
	}
}
