// Package backupbench checks the speed and memory targets of backups, with the worker process of bin/sauh and dirty
// bitmaps of QEMU. It has only benchmarks, which `make bench AREA=backup,long` runs. Start reading with
// bench_test.go.
package backupbench
