# Sidekiq: a job, a delayed job, and a job of 100 kB that fails once. Until its retry, it is a member of a sorted set.
require "digest"
require "securerandom"
require "sidekiq"
require "sidekiq/api"

Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)
Sidekiq.configure_client { |config| config.redis = { url: ENV.fetch("ENDPOINT") } }
Sidekiq.configure_server do |config|
  config.redis = { url: ENV.fetch("ENDPOINT") }
  config.options[:poll_interval_average] = 0.2
end

class Digests
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform(name, text, failures)
    attempt = Sidekiq.redis { |redis| redis.hincrby("attempts", name, 1) }
    raise "try again" if attempt <= failures

    Sidekiq.redis { |redis| redis.hset("digests", name, Digest::SHA1.hexdigest(text)) }
  end
end

def wait_until(what)
  deadline = Time.now + 60
  until (found = yield)
    abort "TimeoutError: #{what}" if Time.now > deadline
    sleep 0.02
  end
  found
end

def expect(found, expected)
  abort "AssertionError: #{found.inspect[0, 200]}, not #{expected.inspect[0, 200]}" unless found == expected
end

def expect_done(name, text, attempts)
  digest = wait_until("the job `#{name}` is not done") { Sidekiq.redis { |redis| redis.hget("digests", name) } }
  expect digest, Digest::SHA1.hexdigest(text)
  expect Sidekiq.redis { |redis| redis.hget("attempts", name) }, attempts.to_s
end

# The worker loads this file, too.
unless Sidekiq.server?
  Sidekiq.redis(&:flushdb)
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2")
  begin
    large = SecureRandom.hex(50_000)
    Digests.perform_async("plain", "a", 0)
    Digests.perform_in(1, "delayed", "b", 0)
    Digests.perform_async("large", large, 1)
    expect_done "plain", "a", 1
    expect_done "delayed", "b", 1

    entry = wait_until("the failed job is not among the retries") { Sidekiq::RetrySet.new.first }
    expect entry.args, ["large", large, 1]
    # Sidekiq would wait for 15 seconds or more.
    entry.reschedule(Time.now)
    expect_done "large", large, 2
    expect [Sidekiq::RetrySet, Sidekiq::ScheduledSet, Sidekiq::DeadSet, Sidekiq::Queue].map { |set| set.new.size }, [0] * 4
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
end
