package sys

import (
	"errors"
	"os"
	"testing"
)

// The function that OpenReset returns is never called here: test/vm does that inside a virtual machine.
func TestTestBinaryCannotResetMachine(t *testing.T) {
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	if namespace != "pid:[4026531836]" {
		t.Skip("runs in a container, whose reset does not reach the machine")
	}
	if reset, err := OpenReset(); reset != nil || !errors.Is(err, errTestBinary) {
		t.Errorf("OpenReset() returned a function: %v, error %v", reset != nil, err)
	}
}
