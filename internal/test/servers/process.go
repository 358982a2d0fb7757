package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

// process is a local server: a program and all processes that it starts.
type process struct {
	program func() *exec.Cmd // returns the command for each start
	logFile string
	// fatal is the signal for kill.
	fatal syscall.Signal

	mu     sync.Mutex
	leader *exec.Cmd     // nil while the server is stopped
	exited chan struct{} // closed when all its processes have ended
}

func (p *process) start(context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leader != nil {
		return errors.New("it runs already")
	}
	log, err := os.OpenFile(p.logFile, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	cmd := p.program()
	// Package exec gives a pipe to a writer that is not a file, and Wait then lasts until all
	// processes that inherited the pipe have ended. Polling the process group would also count
	// zombies, which stay forever in a container without an init process.
	cmd.Stdout = struct{ io.Writer }{log}
	cmd.Stderr = cmd.Stdout
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Setpgid = true // a signal then reaches all processes that it has started
	if err := cmd.Start(); err != nil {
		return errors.Join(err, log.Close())
	}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // ended tells the outcome
		_ = log.Close()
	}()
	p.leader, p.exited = cmd, exited
	return nil
}

func (p *process) stop(ctx context.Context) error { return p.end(ctx, syscall.SIGTERM) }

func (p *process) kill(ctx context.Context) error { return p.end(ctx, p.fatal) }

// end sends a signal and waits until no process is left.
func (p *process) end(ctx context.Context, sig syscall.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leader == nil {
		return nil
	}
	group := -p.leader.Process.Pid
	if err := syscall.Kill(group, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return err
	}
	select {
	case <-p.exited:
		p.leader = nil
		return nil
	case <-ctx.Done():
		return fmt.Errorf("its processes did not end: %w", context.Cause(ctx))
	}
}

func (p *process) signal(sig syscall.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leader == nil {
		return errors.New("it is stopped")
	}
	return syscall.Kill(-p.leader.Process.Pid, sig)
}

func (p *process) pause(context.Context) error {
	err := p.signal(syscall.SIGSTOP)
	time.Sleep(100 * time.Millisecond) // threads stop one after another
	return err
}

func (p *process) resume(context.Context) error { return p.signal(syscall.SIGCONT) }

func (p *process) ended(context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leader == nil {
		return errors.New("it is stopped")
	}
	select {
	case <-p.exited:
		return errors.New(p.leader.ProcessState.String())
	default:
		return nil
	}
}

func (p *process) log(context.Context) ([]byte, error) { return os.ReadFile(p.logFile) }

// remove ends the server. Its site removes the data.
func (p *process) remove(ctx context.Context) error { return p.kill(ctx) }
