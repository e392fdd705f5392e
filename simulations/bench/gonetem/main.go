// Command gonetem emulates a slow link between two network interfaces, like `tc netem`, for kernels without it.
//
//	gonetem -delay 10ms -mbit 500 NAME NAME
//
// It creates two tun interfaces and prints "ready". Each packet that is routed into one leaves the other after the delay,
// and each direction is limited to -mbit. Either interface may be moved to another network namespace. Linux only.
//
// Like a router, it drops the packets that would have to queue for longer than 100 ms or one round trip, whichever is more.
package main

import (
	"flag"
	"fmt"
	"log"
	"runtime"
	"syscall"
	"time"
	"unsafe"
)

const (
	tunSetOffload = 0x400454d0         // TUNSETOFFLOAD, linux/if_tun.h
	offloads      = 0x01 | 0x02 | 0x04 // TUN_F_CSUM, TUN_F_TSO4, TUN_F_TSO6: TCP hands over up to 64 kB at once
	vnetHeader    = 10                 // bytes of struct virtio_net_hdr before each packet
	maxPacket     = vnetHeader + 65535
	queued        = 1 << 16 // packets in the queue and in flight
	minQueue      = 100 * time.Millisecond
	patience      = 200 * time.Microsecond
)

type packet struct {
	due  time.Time
	data []byte
}

func main() {
	delay := flag.Duration("delay", 0, "of each packet, one way")
	mbit := flag.Float64("mbit", 1000, "Mbit/s, each way")
	flag.Parse()
	if flag.NArg() != 2 {
		log.Fatal("usage: gonetem [-delay D] [-mbit N] NAME NAME")
	}
	one, other := openTun(flag.Arg(0)), openTun(flag.Arg(1))
	fmt.Println("ready")
	go carry(one, other, *delay, *mbit)
	carry(other, one, *delay, *mbit)
}

func openTun(name string) int {
	tun, err := syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		log.Fatalf("/dev/net/tun: %v", err)
	}
	var request struct {
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}
	copy(request.name[:syscall.IFNAMSIZ-1], name)
	request.flags = syscall.IFF_TUN | syscall.IFF_NO_PI | syscall.IFF_VNET_HDR
	control(tun, syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request)))
	control(tun, tunSetOffload, offloads)
	return tun
}

func control(tun int, request, argument uintptr) {
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(tun), request, argument); errno != 0 {
		log.Fatalf("tun interface: %v", errno)
	}
}

// carry forwards packets in one direction, forever.
func carry(from, to int, delay time.Duration, mbit float64) {
	wire := make(chan packet, queued)
	go deliver(to, wire)
	runtime.LockOSThread()
	buffer := make([]byte, maxPacket)
	var free time.Time // when the last bit has been sent
	for {
		length, err := syscall.Read(from, buffer)
		if err != nil {
			continue // EINTR, or the interface is not up yet
		}
		now := time.Now()
		if backlog := free.Sub(now); backlog < 0 {
			free = now
		} else if backlog > minQueue && backlog > 2*delay {
			continue
		}
		free = free.Add(time.Duration(float64(length-vnetHeader) * 8000 / mbit))
		wire <- packet{free.Add(delay), append([]byte(nil), buffer[:length]...)}
	}
}

func deliver(to int, wire <-chan packet) {
	runtime.LockOSThread()
	for next := range wire {
		sleepUntil(next.due)
		syscall.Write(to, next.data) // a packet that an interface refuses is lost, as on any wire
	}
}

// sleepUntil is accurate to about 0.1 ms; time.Sleep may take a millisecond longer.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > patience; left = time.Until(due) {
		span := syscall.NsecToTimespec(int64(left))
		syscall.Nanosleep(&span, nil)
	}
}
