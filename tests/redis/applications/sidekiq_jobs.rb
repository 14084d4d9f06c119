# Sidekiq: sidekiq -r ./sidekiq_jobs.rb | ruby sidekiq_jobs.rb scenario | ruby sidekiq_jobs.rb enqueue COUNT SECONDS
# shared.py explains STORE, LEDGER and LAG.

require "sidekiq"
require "sidekiq/api"

STORE = ENV.fetch("STORE")
LAG = Float(ENV.fetch("LAG", 0))
sentinels = STORE.split(",").map { |address| [:host, :port].zip(address.split(":")).to_h }
recipe = {url: "redis://mymaster", sentinels: sentinels, role: :master, connect_timeout: 1, timeout: 3, reconnect_attempts: 0}
redis = STORE.start_with?("redis://") ? {url: STORE} : recipe
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }
Sidekiq.logger.level = Logger::WARN
Redis.silence_deprecations = true

def ledger(file) = File.join(ENV.fetch("LEDGER"), "sidekiq.#{file}")
def note(file, job) = File.write(ledger(file), "#{job} #{Time.now.to_f}\n", mode: "a")
def done = File.exist?(ledger("done")) ? File.readlines(ledger("done")).map { |line| line.split.first } : []

def wait_until(what)
  patience = Time.now + 90
  sleep 0.05 until yield || (Time.now > patience && abort("#{what} hasn't happened"))
end

class Numbered
  include Sidekiq::Worker

  def perform(job, due = 0)
    sleep [0, due - Time.now.to_f].max
    note("done", job)
  end
end

class SucceedsLate
  include Sidekiq::Worker

  def perform
    note("done", done.include?("attempt") ? "retried" : "attempt")
    raise "as the scenario wants" unless done.include?("retried")
  end
end

def scenario
  Numbered.perform_in(1, "later")
  Sidekiq::Client.push_bulk("class" => Numbered, "args" => (1..50).map { |number| ["job-#{number}"] })
  SucceedsLate.perform_async
  wait_until("a failure") { Sidekiq::RetrySet.new.size == 1 }
  Sidekiq::RetrySet.new.retry_all
  wait_until("every job") { done.sort == ["attempt", "later", "retried", *(1..50).map { |number| "job-#{number}" }].sort }
  wait_until("the statistics") { Sidekiq::Stats.new.then { |stats| [stats.processed, stats.failed, stats.processes_size] == [53, 1, 1] } }
end

def enqueue(count, seconds)
  begun, number, acknowledged = Time.now, 0, 0
  while acknowledged < count
    sleep [0, begun + seconds * acknowledged / count - Time.now].max
    is_later = (number += 1) % 101 == 0
    job = "#{is_later ? "later" : "job"}-#{number}"
    begin
      is_later ? Numbered.perform_in(2, job) : Numbered.perform_async(job, Time.now.to_f + LAG)
    rescue => error # It may be done or not, so its number isn't used again.
      warn "#{job}: #{error}"
      next sleep(0.1)
    end
    note("acknowledged", job)
    acknowledged += 1 unless is_later
  end
end

(ARGV[0] == "scenario" ? scenario : enqueue(Integer(ARGV[1]), Float(ARGV[2]))) if __FILE__ == $PROGRAM_NAME
