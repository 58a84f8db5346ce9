require "dotenv"
require "json"

JSON.parse($stdin.read).each do |directory, given|
  ENV.replace(given)
  # The files of dotenv-rails, which needs a whole application.
  mode = ENV.fetch("RAILS_ENV", "development")
  names = [".env.#{mode}.local", (".env.local" unless mode == "test"), ".env.#{mode}", ".env"].compact
  Dotenv.load(*names.map { |name| File.join(directory, name) })
  puts JSON.generate(ENV.to_h)
rescue Dotenv::FormatError
  puts "null"
end
