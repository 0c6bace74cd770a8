package restore

import (
	"strings"
	"testing"
	"time"
)

func TestRegistersDistinguishKernelsFromFirmware(t *testing.T) {
	cpu := func(line, cr0 string) string {
		return "CPU#0\r\nRAX=0000000000000000\r\n" + line + "\r\nES =0000\r\nCR0=" + cr0 + " CR2=00000000\r\n"
	}
	idle := cpu("RIP=ffffffff81a3c2bb RFL=00000246 [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT=1", "80050033")
	bios := cpu("EIP=0000b7b9 EFL=00000246 [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT=1", "00000010")
	for text, want := range map[string]cpuActivity{
		bios:        {},
		idle:        {kernel: true, idle: true},
		bios + idle: {kernel: true, idle: true},
		// OVMF waits for a key.
		cpu("RIP=000000000ef2a0d1 RFL=00000202 [-------] CPL=0 II=0 A20=1 SMM=0 HLT=1", "80010033"): {},
		// After a panic, one vCPU spins and the others are stopped.
		cpu("RIP=ffffffff81a1f3c0 RFL=00000283 [--S---C] CPL=0 II=0 A20=1 SMM=0 HLT=0", "80050033"): {kernel: true},
		cpu("RIP=ffffffff8103d2e9 RFL=00000046 [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT=1", "80050033"): {kernel: true},
		cpu("EIP=c1a3c2bb EFL=00000246 [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT=1", "8005003b"): {
			kernel: true, idle: true,
		},
		cpu("RIP=0000000000401000 RFL=00000202 [-------] CPL=3 II=0 A20=1 SMM=0 HLT=0", "80050033"): {user: true},
	} {
		if got := parseRegisters(text); got != want {
			t.Errorf("got %+v, want %+v for\n%s", got, want, text)
		}
	}
}

func TestBootTestPassesOnlyIfTheOSKeepsRunning(t *testing.T) {
	// Each letter is five seconds: firmware, a busy kernel, idle, a user program. A capital letter writes to the disk.
	for _, tc := range []struct {
		history  string
		booted   bool
		wantText string
	}{
		{"fFfffffffffffffff", false, "no operating system had started"},
		{"fkuUii", true, "wrote to its disks"},
		{"fkuUi", false, "wrote to its disks"},
		{"fkuUiik", false, "kernel panic"},
		{"fFkiiiiiiiiiiiiiii", false, "no user program and no disk write"},
		{"fkuiiii", false, "ran user programs"},
		{"fkuiiiiiiiiiiii", true, "ran user programs"},
	} {
		var w bootWatch
		var s sample
		for i, letter := range tc.history {
			if letter < 'a' {
				s.written++
			}
			state := strings.ToLower(string(letter))
			s.cpuActivity = cpuActivity{kernel: state == "k" || state == "i", idle: state == "i", user: state == "u"}
			w.add(time.Duration(i+1)*5*time.Second, s)
		}
		if w.booted(readOnlyTime) != tc.booted || !strings.Contains(w.describe(), tc.wantText) {
			t.Errorf("%s: booted is %t: %s", tc.history, w.booted(readOnlyTime), w.describe())
		}
	}
}
